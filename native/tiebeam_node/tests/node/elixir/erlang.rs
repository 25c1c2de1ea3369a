//! OTP's own data, and the errors of everyday mistakes.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};
use tiebeam_node::gen_stage::SubscribeOptions;
use tiebeam_node::wire::value::records::Records;
use tiebeam_node::{Atom, Term, from_term, to_term};
use tracing::Level;

use super::beam::{Beam, NAME};
use super::{DEADLINE, free_port, start, term, with_deadline};
use crate::logs;

type DateTime = ((u16, u8, u8), (u8, u8, u8));

#[derive(Serialize, Deserialize, Default)]
#[serde(rename = "file_info")]
struct FileInfo {
    size: Option<u64>,
    r#type: Option<Atom>,
    access: Option<Atom>,
    atime: Option<DateTime>,
    mtime: Option<DateTime>,
    ctime: Option<DateTime>,
    mode: Option<u32>,
    links: Option<u64>,
    major_device: Option<u64>,
    minor_device: Option<u64>,
    inode: Option<u64>,
    uid: Option<u32>,
    gid: Option<u32>,
}

#[derive(Deserialize)]
#[serde(rename = "hostent")]
struct Hostent {
    name: String,
    aliases: Vec<String>,
    family: Atom,
    length: u8,
    addresses: Vec<Ipv4Addr>,
}

#[tokio::test]
async fn otp_records_map_to_structs() {
    let beam = Beam::start().await;
    let path = format!(
        "{}/file_info{}",
        env!("CARGO_TARGET_TMPDIR"),
        std::process::id()
    );
    std::fs::write(&path, "abc").unwrap();
    let change = FileInfo {
        mode: Some(0o600),
        ..FileInfo::default()
    };
    let written = beam.node.apply::<()>(
        NAME,
        "file",
        "write_file_info",
        (&path, Records(change)),
        DEADLINE,
    );
    written.await.unwrap();
    let record = beam
        .eval(&format!("elem(:file.read_file_info({path:?}), 1)"))
        .await;
    std::fs::remove_file(&path).unwrap();
    let info: FileInfo = from_term(&record).unwrap();
    assert_eq!((info.size, info.mode), (Some(3), Some(0o100_600)));
    assert_eq!(to_term(&Records(info)).unwrap(), record);

    let host = beam.eval(":inet.gethostbyname(~c'127.0.0.1')").await;
    let host = from_term::<Result<Hostent, Atom>>(&host).unwrap().unwrap();
    assert_eq!(
        (&*host.name, host.family.as_str(), host.length),
        ("127.0.0.1", "inet", 4)
    );
    assert_eq!(
        (host.aliases, host.addresses),
        (vec![], vec![Ipv4Addr::LOCALHOST])
    );
}

#[tokio::test]
async fn log_report_keeps_its_format() {
    logs::capture();
    let beam = Beam::start().await;
    beam.eval(":logger.error(~c'register 0x~.16B', [255])")
        .await;
    with_deadline(async {
        while logs::containing(Level::ERROR, "register 0xFF").is_empty() {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn decode_errors_are_short_and_start_with_path() {
    fn check<T: std::fmt::Debug>(result: Result<T, impl std::error::Error>) {
        let error = result.unwrap_err();
        let text = format!("{error} {error:?} {error:#?}");
        assert!(text.starts_with("[0]: ") && text.len() < 1_500, "{text}");
    }
    let rows = || Term::List(vec![term("row"); 10_000]);
    let node = start("a", free_port()).await;
    node.export("rows", "all", 0, move |_| async move { Ok(rows()) });
    check(
        node.apply::<Vec<u8>>("a@127.0.0.1", "rows", "all", (), DEADLINE)
            .await,
    );

    let mut process = node.spawn("rows").unwrap();
    node.send("rows", rows()).unwrap();
    check(process.receive::<Vec<u8>>(DEADLINE).await);

    let producer = node.gen_stage_producer::<Term>("stage", 1).unwrap();
    let consumer = node.gen_stage_consumer::<Vec<u8>>("stage", SubscribeOptions::new());
    producer.send(&rows()).await.unwrap();
    check(with_deadline(consumer.unwrap().recv()).await);
}

#[tokio::test]
async fn invalid_names_return_errors() {
    let node = start("a", free_port()).await;
    let long = &*"x".repeat(256);
    for (to, expected) in [
        ((long, "a@127.0.0.1"), "255 characters"),
        (("server", long), "255 characters"),
        (("Shop.Cart", "a@127.0.0.1"), "Elixir."),
    ] {
        let error = node.call::<_, Term>(to, &1, DEADLINE).await.unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
    node.send(long, 1).unwrap_err();
    assert_eq!(node.global().whereis(long), None);
}

#[tokio::test]
async fn confusing_atom_and_string_names_warns_once() {
    logs::capture();
    let node = start("a", free_port()).await;
    let (pg, process) = (node.pg().unwrap(), node.spawn_anonymous().unwrap());
    pg.join(Atom::of("confused"), process.pid()).unwrap();
    node.global()
        .register(Term::from("confused"), process.pid())
        .await
        .unwrap();
    for _ in 0..2 {
        assert_eq!(pg.members("confused"), []);
        assert_eq!(node.global().whereis("confused"), None);
    }
    for hint in [r#"Atom::of("confused")"#, r#"Term::from("confused")"#] {
        assert_eq!(logs::containing(Level::WARN, hint).len(), 1);
    }
}
