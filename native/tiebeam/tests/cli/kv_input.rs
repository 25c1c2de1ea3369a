//! `kv put KEY -`, with each kind of standard input.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Output, Stdio};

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

    /// Prepares a shell script, in which `PUT` stands for a put of standard input.
    fn shell(&self, script: &str) -> Command {
        let put = format!(r#""$0" kv {NODE} --cookie secret put k -"#);
        let script = script.replace("PUT", &put);
        let mut command = self.host.command("sh");
        command.args(["-c", &script, env!("CARGO_BIN_EXE_tiebeam")]);
        command
    }

    fn script(&self, script: &str) -> Output {
        self.shell(script).output().unwrap()
    }

    /// Asserts that a put failed with these words, and kept the key.
    #[track_caller]
    fn assert_refused(&self, put: &Output, words: &[&str]) {
        assert_usage_error(put, words);
        let get = succeeds(&self.host, &["kv", NODE, "get", "k"]);
        assert_eq!(stdout(&get), "old\n");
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
    store.assert_stored(&store.put(&["-5", "--term"], Stdio::null()), "-5", false);
    let misspelled = store.put(&["--trem"], Stdio::null());
    let log = String::from_utf8_lossy(&misspelled.stderr);
    assert_eq!(misspelled.status.code(), Some(2), "{log}");
    assert!(
        log.contains("'-- --trem', with all options before it"),
        "{log}"
    );
    let dash = r#"<<"-">>"#;
    store.assert_stored(&store.put(&["-"], Stdio::null()), dash, false);
    store.assert_stored(&store.put(&["--", "-"], store.file(b"x")), dash, false);
    store.assert_stored(&store.put_piped(&["--", "-"], b""), dash, false);

    let write_only = File::create(store.directory.0.join("output")).unwrap();
    store.assert_stored(&store.put(&["-"], write_only), dash, true);

    let mut lines = store.file(b"a\nb\n");
    lines.read_exact(&mut [0; 2]).unwrap();
    store.assert_stored(&store.put(&["-"], lines.try_clone().unwrap()), dash, true);
    assert_eq!(std::io::read_to_string(lines).unwrap(), "b\n");
}

#[test]
fn input_of_an_option_is_not_the_value() {
    let store = Store::start();
    let mut command = store.host.command(env!("CARGO_BIN_EXE_tiebeam"));
    command.args(["kv", NODE, "put", "k", "-", "--cookie-file=/dev/stdin"]);
    let put = command.stdin(store.file(b"secret\n")).output().unwrap();
    store.assert_stored(&put, r#"<<"-">>"#, false);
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
    store.assert_stored(&child.wait_with_output().unwrap(), r#"<<"ab">>"#, false);
}

#[test]
#[cfg(target_os = "linux")]
fn reading_the_pipe_of_a_loop_gets_a_warning() {
    let store = Store::start();
    for (reader, warns) in [("while read x; do PUT; done", true), ("PUT", false)] {
        let output = store.script(&format!(r"printf 'a\nb\n' | {reader}"));
        assert!(output.status.success(), "{output:?}");
        let log = String::from_utf8_lossy(&output.stderr);
        assert_eq!(log.contains("bytes of standard input"), warns, "{log}");
    }
}

/// Like `timeout` and `sudo`, it runs its arguments as a child, and keeps standard input open.
const WRAPPER: &str = r#"sh -c '"$@"; exit' wrapper"#;

#[test]
fn empty_pipe_keeps_the_key() {
    let store = Store::start();
    for script in ["false | PUT", &format!("false | {WRAPPER} PUT")] {
        store.assert_refused(&store.script(script), &["is empty", "put KEY -- -"]);
    }
    let (_, socket) = UnixStream::pair().unwrap();
    store.assert_refused(&store.put(&["-"], OwnedFd::from(socket)), &["is empty"]);
}

#[test]
#[cfg(target_os = "linux")]
fn script_stores_a_dash_under_an_inherited_empty_pipe() {
    let store = Store::start();
    for wrapper in ["", WRAPPER] {
        let put = store.script(&format!("true | {{ {wrapper} PUT; exit; }}"));
        store.assert_stored(&put, r#"<<"-">>"#, true);
    }
}

#[test]
fn extended_silent_pipe_keeps_the_key() {
    let store = Store::start();
    let mut child = store.spawn(&["-", "--timeout", "1"], Stdio::piped());
    let _open = child.stdin.take();
    let put = child.wait_with_output().unwrap();
    store.assert_refused(&put, &["raise --timeout", "put KEY -- -"]);
}

#[test]
#[cfg(target_os = "linux")]
fn extended_inherited_silent_pipe_does_not_block_a_dash() {
    let store = Store::start();
    let (reader, _open) = std::io::pipe().unwrap();
    let put = store.shell("PUT; exit").stdin(reader).output().unwrap();
    store.assert_stored(&put, r#"<<"-">>"#, true);
}

#[test]
fn invalid_input_stores_nothing() {
    let store = Store::start();
    let large = store.file(&vec![0; MAX_VALUE_BYTES + 1]);
    store.assert_refused(&store.put(&["-"], large), &["exceeds the limit"]);
    let binary = store.put_piped(&["-", "--term"], &[255]);
    store.assert_refused(&binary, &["as an Erlang term"]);
}
