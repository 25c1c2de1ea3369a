//! `kv put` with each kind of input, and what `kv get` returns for it.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, Output, Stdio};

use tiebeam_node::MAX_VALUE_BYTES;

use super::{Directory, Host, Running, assert_usage_error, stdout, succeeds};

const NODE: &str = "a@127.0.0.1";
const ESCAPE: &str = "put KEY -- -";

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

    /// Runs a shell script, in which `PUT` stands for a put of standard input.
    fn script(&self, script: &str) -> Output {
        let put = format!(r#""$0" kv {NODE} --cookie secret put k -"#);
        let script = script.replace("PUT", &put);
        let mut command = self.host.command("sh");
        command.args(["-c", &script, env!("CARGO_BIN_EXE_tiebeam")]);
        command.output().unwrap()
    }

    /// Asserts that a put failed with these words, and kept the key.
    #[track_caller]
    fn assert_refused(&self, put: &Output, words: &[&str]) {
        assert_usage_error(put, words);
        let get = succeeds(&self.host, &["kv", NODE, "get", "k"]);
        assert_eq!(stdout(&get), "old");
    }

    /// Asserts that a put stored this term. Then resets the key.
    #[track_caller]
    fn assert_stored(&self, put: &Output, term: &str) {
        assert!(put.status.success(), "{put:?}");
        let get = succeeds(&self.host, &["kv", NODE, "get", "k", "--term"]);
        assert_eq!(stdout(&get).trim_end(), term);
        succeeds(&self.host, &["kv", NODE, "put", "k", "old", "--string"]);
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
        store.assert_stored(&store.put(args, store.file(bytes)), term);
        store.assert_stored(&store.put_piped(args, bytes), term);
    }
    store.assert_refused(&store.put(&["-"], store.file(b"")), &["is empty", "KEY ''"]);
    store.assert_stored(&store.put(&[""], Stdio::null()), "<<>>");
}

#[test]
fn get_returns_the_bytes_that_were_put() {
    let store = Store::start();
    let all: Vec<u8> = (0..=255).collect();
    for bytes in [&b"a"[..], b"a\n", b" a\r\n\n", b"caf\xe9", b"false", &all] {
        assert!(store.put_piped(&["-"], bytes).status.success());
        let get = succeeds(&store.host, &["kv", NODE, "get", "k"]);
        assert_eq!((&get.stdout[..], &get.stderr[..]), (bytes, &b""[..]));
    }
}

#[test]
fn string_replaces_another_type_only_on_request() {
    let store = Store::start();
    for term in ["true", "5", "\"text\"", "#{a => 1}"] {
        assert!(store.put(&[term, "--term"], Stdio::null()).status.success());
        for refused in [
            store.put(&["false"], Stdio::null()),
            store.put(&["-"], store.file(b"7")),
        ] {
            assert_usage_error(&refused, &[term, "--term", "--string"]);
        }
        let get = succeeds(&store.host, &["kv", NODE, "get", "k"]);
        assert_eq!(stdout(&get), format!("{term}\n"));
        assert!(String::from_utf8_lossy(&get.stderr).contains("is not a string"));
        let put = store.put(&["false", "--string"], Stdio::null());
        store.assert_stored(&put, r#"<<"false">>"#);
    }
    let truncated = store.put(&["<<\"木\">>", "--term"], Stdio::null());
    store.assert_refused(&truncated, &["/utf8"]);
}

#[test]
fn dash_is_a_value_only_after_two_dashes() {
    let store = Store::start();
    store.assert_stored(&store.put(&["-5", "--term"], Stdio::null()), "-5");
    let misspelled = store.put(&["--trem"], Stdio::null());
    let log = String::from_utf8_lossy(&misspelled.stderr);
    assert_eq!(misspelled.status.code(), Some(2), "{log}");
    assert!(
        log.contains("'-- --trem', with all options before it"),
        "{log}"
    );
    let dash = r#"<<"-">>"#;
    store.assert_stored(&store.put(&["--", "-"], store.file(b"x")), dash);
    store.assert_stored(&store.put_piped(&["--", "-"], b""), dash);
    store.assert_refused(&store.put(&["-"], Stdio::null()), &["is empty", ESCAPE]);

    let write_only = File::create(store.directory.0.join("output")).unwrap();
    store.assert_refused(&store.put(&["-"], write_only), &[ESCAPE]);

    let mut lines = store.file(b"a\nb\n");
    lines.read_exact(&mut [0; 2]).unwrap();
    store.assert_refused(&store.put(&["-"], lines.try_clone().unwrap()), &[ESCAPE]);
    assert_eq!(std::io::read_to_string(lines).unwrap(), "b\n");
}

#[test]
fn input_of_an_option_is_not_the_value() {
    let store = Store::start();
    let mut command = store.host.command(env!("CARGO_BIN_EXE_tiebeam"));
    command.args(["kv", NODE, "put", "k", "-", "--cookie-file=/dev/stdin"]);
    let put = command.stdin(store.file(b"secret\n")).output().unwrap();
    store.assert_refused(&put, &["an option reads it"]);
}

#[test]
fn extended_non_blocking_input_is_read_to_its_end() {
    let store = Store::start();
    let (mut writer, reader) = UnixStream::pair().unwrap();
    reader.set_nonblocking(true).unwrap();
    writer.write_all(b"a").unwrap();
    let mut child = store.spawn(&["-", "--timeout", "2"], OwnedFd::from(reader));
    let mut warning = String::new();
    let mut stderr = BufReader::new(child.stderr.take().unwrap());
    stderr.read_line(&mut warning).unwrap();
    assert!(warning.contains("still waiting"), "{warning}");
    writer.write_all(b"b").unwrap();
    drop(writer);
    store.assert_stored(&child.wait_with_output().unwrap(), r#"<<"ab">>"#);
}

#[test]
fn empty_pipe_keeps_the_key() {
    let store = Store::start();
    for script in ["false | PUT", "false | { PUT; exit; }"] {
        store.assert_refused(&store.script(script), &["is empty", ESCAPE]);
    }
    let (_, socket) = UnixStream::pair().unwrap();
    store.assert_refused(&store.put(&["-"], OwnedFd::from(socket)), &["is empty"]);
}

#[test]
fn extended_silent_pipe_keeps_the_key() {
    let store = Store::start();
    let mut child = store.spawn(&["-", "--timeout", "1"], Stdio::piped());
    let _open = child.stdin.take();
    let put = child.wait_with_output().unwrap();
    store.assert_refused(&put, &["raise --timeout", ESCAPE]);
}

#[test]
fn invalid_input_stores_nothing() {
    let store = Store::start();
    let large = store.file(&vec![0; MAX_VALUE_BYTES + 1]);
    store.assert_refused(&store.put(&["-"], large), &["exceeds the limit"]);
    let binary = store.put_piped(&["-", "--term"], &[255]);
    store.assert_refused(&binary, &["as an Erlang term"]);
}
