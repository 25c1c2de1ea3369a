//! Discovery through a `.hosts.erlang` file, like OTP's `net_adm:world/0` and libcluster's
//! `Cluster.Strategy.ErlangHosts`.

use std::path::{Path, PathBuf};

use tiebeam_wire::Term;
use tiebeam_wire::text::excerpt;

use super::{Discovery, DiscoveryError, EpmdHosts, Found};
use crate::node::Node;

/// The file name that OTP uses.
const NAME: &str = ".hosts.erlang";

/// Discovers nodes like [`EpmdHosts`], on the hosts listed in a file. An unrelated node in the
/// result keeps the first node unready.
///
/// The file has one host per line, as a dot-terminated Erlang term: `'h1.example.org'.` It is
/// reread on every lookup, so hosts can be added at run time. Any other term fails the lookup.
#[derive(Clone, Debug)]
#[must_use]
pub struct ErlangHosts {
    path: Option<PathBuf>,
    epmd: EpmdHosts,
}

impl Default for ErlangHosts {
    fn default() -> Self {
        Self::new()
    }
}

impl ErlangHosts {
    /// Reads `.hosts.erlang` in the current directory, or else in the user's home directory, where
    /// `net_adm:host_file/0` looks first.
    pub fn new() -> Self {
        Self {
            path: None,
            epmd: EpmdHosts::new(Vec::<String>::new()),
        }
    }

    /// Reads this file.
    pub fn file(mut self, path: impl Into<PathBuf>) -> Self {
        self.path = Some(path.into());
        self
    }

    /// Filters nodes by the name before the `@`. A trailing `*` makes it a prefix match.
    pub fn matching(mut self, pattern: impl Into<String>) -> Self {
        self.epmd = self.epmd.matching(pattern);
        self
    }

    /// Sets the epmd port for all hosts. Defaults to the local node's epmd port.
    pub fn port(mut self, port: u16) -> Self {
        self.epmd = self.epmd.port(port);
        self
    }

    fn path(&self) -> Result<PathBuf, DiscoveryError> {
        if let Some(path) = &self.path {
            return Ok(path.clone());
        }
        let in_cwd = PathBuf::from(NAME);
        let in_home = std::env::home_dir().map(|home| home.join(NAME));
        let mut paths = [Some(in_cwd), in_home].into_iter().flatten();
        paths
            .find(|path| path.is_file())
            .ok_or_else(|| format!("no file {NAME} in the current directory or in HOME").into())
    }

    fn hosts(&self) -> Result<Vec<String>, DiscoveryError> {
        let path = self.path()?;
        let terms = consult(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        let check = |term| {
            host(term).map_err(|problem| {
                let (path, term) = (path.display(), excerpt(term, 200));
                format!(
                    "{path}: {term} {problem}; write one host per line, as in 'h1.example.org'."
                )
                .into()
            })
        };
        terms.iter().map(check).collect()
    }
}

/// Reads the terms like `file:consult/1`. Host names are ASCII, so the encoding of a comment does
/// not matter. The file is small, so a blocking read is acceptable.
fn consult(path: &Path) -> Result<Vec<Term>, DiscoveryError> {
    let text = String::from_utf8_lossy(&std::fs::read(path)?).into_owned();
    if text.lines().any(comment_hides_line) {
        return Err("a comment hides the lines after it; save the file with LF line ends".into());
    }
    Term::consult(&text).map_err(|error| match text.is_ascii() {
        true => error.into(),
        false => format!("{error}; save the file as UTF-8 without a byte-order mark").into(),
    })
}

/// Whether a comment runs past a carriage return into more than comments. Only a line feed ends it.
fn comment_hides_line(line: &str) -> bool {
    let comment = line.split_once('%').map_or("", |(_, comment)| comment);
    let mut hidden = comment.split('\r').skip(1).map(str::trim_start);
    hidden.any(|line| !line.is_empty() && !line.starts_with('%'))
}

/// Converts a term to a host name, or says why it is none.
fn host(term: &Term) -> Result<String, &'static str> {
    let text = match term {
        Term::Atom(host) => host.as_str().to_owned(),
        Term::Binary(host) => String::from_utf8(host.to_vec()).unwrap_or_default(),
        other => match other.as_list() {
            Some(items) => charlist(items).ok_or("is a list")?,
            None => String::new(),
        },
    };
    if text.contains('@') {
        Err("is a node name")
    } else if text.is_empty() || text.contains(|it: char| it == ',' || it.is_ascii_whitespace()) {
        Err("is not a host name")
    } else {
        Ok(text)
    }
}

/// Reads a double-quoted string.
fn charlist(items: &[Term]) -> Option<String> {
    let character = |term: &Term| {
        let byte = u8::try_from(term.as_integer()?).ok()?;
        (b' '..=b'~').contains(&byte).then_some(char::from(byte))
    };
    let text: Option<String> = items.iter().map(character).collect();
    text.filter(|text| !text.is_empty())
}

impl Discovery for ErlangHosts {
    fn describe(&self) -> String {
        match &self.path {
            Some(path) => format!("hosts {}", path.display()),
            None => format!("hosts {NAME}"),
        }
    }

    async fn find(&mut self, node: &Node) -> Result<Found, DiscoveryError> {
        let hosts = self.hosts()?;
        self.epmd.with_hosts(hosts).find(node).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_match_shared_vectors() {
        let vectors = include_str!("../../tests/vectors/hosts_file.txt");
        crate::vectors::replay(vectors, |words| {
            let terms = Term::consult(&format!("{}.", words[0])).unwrap();
            host(&terms[0]).unwrap_or_else(str::to_owned)
        });
    }

    /// The comments on the inputs show what `file:consult/1` returns on OTP 25. `db1.example.org.`
    /// must not be read as three hosts.
    #[test]
    fn hosts_file_parsing_matches_otp() {
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        let hosts = |bytes: &[u8]| {
            std::fs::write(&path, bytes).unwrap();
            let hosts = ErlangHosts::new().file(&*path).hosts();
            hosts.map_err(|error| error.to_string())
        };
        let two = Ok(vec!["h1".to_owned(), "h2".to_owned()]);
        for same in [
            "'h1'.\n'h2'.\n",
            "'h1'.\r\n'h2'.\r\n",
            "'h1'.\r'h2'.\r% the\r% end\r",
            "\n  'h1' .\n\n'h2'.",
            "'h1'.% the first\nh2.",
        ] {
            assert_eq!(hosts(same.as_bytes()), two, "{same}");
        }
        assert_eq!(hosts(b"%% coding: latin-1\n'h1'. % caf\xe9\nh2."), two);
        for (bytes, cause) in [
            // {1,erl_parse,["syntax error before: ","'.'"]}
            (&b"127.0.0.1.\n"[..], "quotes"),
            (b"db1.example.org.\n", "quotes"),
            (b"'h1'.'h2'.\n", "white space"),
            // {1,erl_parse,["syntax error before: ",[]]}
            (b"'h1'\n", "a '.'"),
            // {1,erl_scan,{illegal,character}}
            (b"\xef\xbb\xbf'h1'.\n", "byte-order mark"),
            // {1,file_io_server,invalid_unicode}
            (b"\xff\xfe'\0h\0", "UTF-8"),
            // {ok,[]}
            (b"% hosts\r'h1'.\r", "LF line ends"),
            // {ok,[h1]}
            (b"'h1'. % first\r'h2'.\r", "LF line ends"),
            // {ok,[[h1,h2]]}
            (b"['h1', 'h2'].\n", "is a list; write one host per line"),
        ] {
            let error = hosts(bytes).unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
    }
}
