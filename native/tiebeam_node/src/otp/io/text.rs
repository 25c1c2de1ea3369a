//! Erlang chardata, and `io_lib:format/2`.
//!
//! The node that sent a format string also evaluates it. Only that node knows its release's
//! directives and line breaking, its printable range, and how its pids print.

use std::time::Duration;

use tiebeam_wire::{Atom, Term};

use crate::node::Node;
use crate::node::error::RpcError;

/// Timeout for formatting on another node. Only that node's output waits for it.
const FORMAT_TIMEOUT: Duration = Duration::from_secs(15);

/// Maximum output per request, in bytes. Legitimate reports are far smaller.
const TEXT_MAX: usize = 16 << 20;

/// Converts `unicode:chardata()` (binaries, code points and lists of these) to a string.
pub(crate) fn characters(data: &Term) -> Option<String> {
    let mut text = String::new();
    // A stack of the remaining pieces, with the next one on top.
    let mut rest = vec![data];
    while let Some(data) = rest.pop() {
        match data {
            Term::Binary(binary) => text.push_str(&String::from_utf8_lossy(binary)),
            Term::Integer(point) => text.push(char::from_u32(u32::try_from(*point).ok()?)?),
            Term::List(elements) => rest.extend(elements.iter().rev()),
            Term::Improper(list) => {
                rest.push(&list.tail);
                rest.extend(list.elements.iter().rev());
            }
            _ => return None,
        }
        if text.len() > TEXT_MAX {
            return None;
        }
    }
    Some(text)
}

/// Evaluates `io_lib:format(Format, Args)` on `origin`. Returns `None` if the format is invalid. If
/// `origin` is unreachable or not a BEAM node, approximates the text so that it is not lost.
pub(crate) async fn format(
    node: &Node,
    origin: &Atom,
    format: &Term,
    args: &[Term],
) -> Option<String> {
    if node.router().connection(origin).is_some() {
        let args = vec![format.clone(), Term::list(args)];
        match node
            .rpc(origin.as_str(), "io_lib", "format", args, FORMAT_TIMEOUT)
            .await
        {
            Ok(text) => return characters(&text),
            Err(RpcError::Error { reason, .. }) if reason.is_atom("badarg") => return None,
            Err(_) => {}
        }
    }
    Some(format_plain(format, args).unwrap_or_else(|| unformatted(format, args)))
}

/// Returns a line with the format and its arguments.
pub(crate) fn unformatted(format: &Term, args: &[Term]) -> String {
    format!("{format} {}\n", Term::list(args))
}

/// Formats locally, with each term on one line. Returns `None` for any directive but `~s`, `~p`,
/// `~w`, `~n` and `~~`.
pub(crate) fn format_plain(format: &Term, args: &[Term]) -> Option<String> {
    let string = |term: &Term| match term {
        Term::Atom(atom) => Some(atom.as_str().to_owned()),
        other => characters(other),
    };
    let format = string(format)?;
    let (mut text, mut rest, mut args) = (String::new(), format.chars(), args.iter());
    while let Some(c) = rest.next().filter(|_| text.len() <= TEXT_MAX) {
        if c != '~' {
            text.push(c);
            continue;
        }
        match rest.find(|modifier| *modifier != 't')? {
            '~' => text.push('~'),
            'n' => text.push('\n'),
            'p' | 'w' => text.push_str(&args.next()?.to_string()),
            's' => text.push_str(&string(args.next()?)?),
            _ => return None,
        }
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_chardata_flattens() {
        let data = Term::list([
            Term::from("a"),
            Term::list([Term::from(98), Term::from("c")]),
            Term::from(0x20ac),
        ]);
        assert_eq!(characters(&data).as_deref(), Some("abc€"));
        assert_eq!(characters(&Term::atom("a")), None);
        assert_eq!(characters(&Term::from(0x11_0000)), None);
    }

    #[test]
    fn plain_directives_format_locally() {
        let args = [Term::from("x"), Term::atom("ok"), Term::from(5)];
        let text = format_plain(&Term::charlist("~ts is ~p ~~~w~n"), &args);
        assert_eq!(text.as_deref(), Some("x is ok ~5\n"));
    }

    #[test]
    fn other_directives_are_not_approximated() {
        for format in ["~.16B", "~5w", "~p ~p", "~"] {
            assert_eq!(format_plain(&Term::charlist(format), &[255.into()]), None);
        }
    }
}
