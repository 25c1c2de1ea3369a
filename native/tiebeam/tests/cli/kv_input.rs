//! `kv put KEY -`, with each kind of standard input.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::process::{Child, Output, Stdio};

use tiebeam_node::MAX_VALUE_BYTES;

use super::{Directory, Host, Running, assert_usage_error, stdout, succeeds};

const NODE: &str = "a@127.0.0.1";

struct Store {
    host: Host,
    directory: Directory,
    _node: Running,
}

impl Store {
    fn start() -> Self {
        let host = Host::new();
        let node = host.node(NODE, &["--voters", NODE]);
        succeeds(&host, &["kv", NODE, "put", "k", "old"]);
        Self {
            host,
            directory: Directory::new(),
            _node: node,
        }
    }

    fn file(&self, bytes: &[u8]) -> File {
        let path = self.directory.0.join("value");
        std::fs::create_dir_all(&self.directory.0).unwrap();
        std::fs::write(&path, bytes).unwrap();
        File::open(path).unwrap()
    }

    fn spawn(&self, args: &[&str], stdin: impl Into<Stdio>) -> Child {
        let mut command = self.host.command(env!("CARGO_BIN_EXE_tiebeam"));
        command.args(["kv", NODE, "--cookie", "secret", "put", "k"]);
        command.args(args).stdin(stdin).spawn().unwrap()
    }

    fn put(&self, args: &[&str], stdin: impl Into<Stdio>) -> Output {
        self.spawn(args, stdin).wait_with_output().unwrap()
    }

    fn put_piped(&self, args: &[&str], bytes: &[u8]) -> Output {
        let mut child = self.spawn(args, Stdio::piped());
        child.stdin.take().unwrap().write_all(bytes).unwrap();
        child.wait_with_output().unwrap()
    }

    /// Asserts that a put stored this term, and whether it warned. Then resets the key.
    #[track_caller]
    fn assert_stored(&self, put: &Output, term: &str, warns: bool) {
        assert!(put.status.success(), "{put:?}");
        let log = String::from_utf8_lossy(&put.stderr);
        assert_eq!(log.contains("the value is a dash"), warns, "{log}");
        let get = succeeds(&self.host, &["kv", NODE, "get", "k", "--term"]);
        assert_eq!(stdout(&get).trim_end(), term);
        succeeds(&self.host, &["kv", NODE, "put", "k", "old"]);
    }
}

#[test]
fn dash_reads_a_file_or_a_pipe() {
    let store = Store::start();
    for (args, bytes, term) in [
        (&["-"][..], &b"a\nb\n"[..], r#"<<"a\nb\n">>"#),
        (&["-"], &[255, 0, 1], "<<255,0,1>>"),
        (&["-", "--term"], b"{a, 1}\n", "{a,1}"),
    ] {
        store.assert_stored(&store.put(args, store.file(bytes)), term, false);
        store.assert_stored(&store.put_piped(args, bytes), term, false);
    }
    store.assert_stored(&store.put(&["-"], store.file(b"")), "<<>>", false);
}

#[test]
fn dash_stays_a_value_without_input() {
    let store = Store::start();
    let dash = r#"<<"-">>"#;
    store.assert_stored(&store.put(&["-"], Stdio::null()), dash, false);
    store.assert_stored(&store.put(&["--", "-"], store.file(b"x")), dash, false);
    store.assert_stored(&store.put_piped(&["-"], b""), dash, true);

    let mut lines = store.file(b"a\nb\n");
    lines.read_exact(&mut [0; 2]).unwrap();
    store.assert_stored(&store.put(&["-"], lines.try_clone().unwrap()), dash, true);
    assert_eq!(std::io::read_to_string(lines).unwrap(), "b\n");
}

#[test]
fn extended_silent_pipe_does_not_block_a_dash() {
    let store = Store::start();
    let mut child = store.spawn(&["-"], Stdio::piped());
    let _open = child.stdin.take();
    store.assert_stored(&child.wait_with_output().unwrap(), r#"<<"-">>"#, true);
}

#[test]
fn invalid_input_stores_nothing() {
    let store = Store::start();
    let large = store.file(&vec![0; MAX_VALUE_BYTES + 1]);
    assert_usage_error(&store.put(&["-"], large), &["exceeds the limit"]);
    let binary = store.put_piped(&["-", "--term"], &[255]);
    assert_usage_error(&binary, &["as an Erlang term"]);
    let get = succeeds(&store.host, &["kv", NODE, "get", "k"]);
    assert_eq!(stdout(&get), "old\n");
}
