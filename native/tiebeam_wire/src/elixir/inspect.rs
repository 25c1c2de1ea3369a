//! Formats terms in Elixir syntax.

use std::fmt::{self, Write};

use super::{Date, DateTime, Decimal, NaiveDateTime, Time};
use crate::value::from_term;
use crate::{Map, Term};

/// Default maximum length of the output, in bytes: enough for a log line or a table cell.
const LIMIT: usize = 1024;

/// Maximum size of an integer that is printed in digits. Converting one takes quadratic time.
/// Any integer in a registered name fits.
const INTEGER_BITS_MAX: u64 = 8192;

/// Formats a term on one line, as Elixir's `inspect/1` does.
///
/// Output beyond 1,024 bytes is replaced by `...`; see [`Inspect::limit`]. Pids, ports and
/// references show their node's name where Elixir shows a number that is local to one VM.
///
/// ```
/// use tiebeam_wire::{Term, elixir::inspect};
///
/// let term = Term::parse("{'Elixir.MyApp.Cart', [{id, 7}], #{<<\"a\">> => nil}}")?;
/// assert_eq!(inspect(&term).to_string(), r#"{MyApp.Cart, [id: 7], %{"a" => nil}}"#);
/// assert_eq!(inspect(&term).limit(11).to_string(), "{MyApp.Cart...");
/// # Ok::<(), tiebeam_wire::ParseError>(())
/// ```
pub fn inspect(term: &Term) -> Inspect<'_> {
    Inspect { term, limit: LIMIT }
}

/// A term that displays in Elixir syntax. Created by [`inspect`].
#[derive(Clone, Copy, Debug)]
pub struct Inspect<'a> {
    term: &'a Term,
    limit: usize,
}

impl Inspect<'_> {
    /// Sets the maximum length of the output in bytes, not counting the final `...`.
    #[must_use]
    pub fn limit(self, limit: usize) -> Self {
        Self { limit, ..self }
    }
}

impl fmt::Display for Inspect<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut printer = Printer {
            text: String::new(),
            limit: self.limit,
        };
        if printer.term(self.term).is_err() {
            printer.text.push_str("...");
        }
        f.pad(&printer.text)
    }
}

/// Collects the output. Writing fails at the limit, which ends the traversal.
struct Printer {
    text: String,
    limit: usize,
}

impl Write for Printer {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let end = text.floor_char_boundary(self.limit - self.text.len());
        self.text.push_str(&text[..end]);
        if end == text.len() {
            Ok(())
        } else {
            Err(fmt::Error)
        }
    }
}

impl Printer {
    fn term(&mut self, term: &Term) -> fmt::Result {
        match term {
            Term::Big(integer) if integer.bits() > INTEGER_BITS_MAX => {
                write!(self, "#Integer<{} bits>", integer.bits())
            }
            Term::Integer(_) | Term::Big(_) | Term::Float(_) => write!(self, "{term}"),
            Term::Atom(atom) => self.atom(atom.as_str()),
            Term::Binary(bytes) => match std::str::from_utf8(bytes) {
                Ok(text) if text.chars().all(is_printable) => self.quoted(text),
                _ => self.join("<<", bytes.iter(), ">>", |this, byte| {
                    write!(this, "{byte}")
                }),
            },
            Term::BitString(bits) => {
                let (last, full_bytes) = bits.bytes.split_last().unwrap_or((&0, &[]));
                self.write_str("<<")?;
                full_bytes
                    .iter()
                    .try_for_each(|byte| write!(self, "{byte}, "))?;
                let value = u16::from(*last) >> 8_u8.saturating_sub(bits.bits);
                write!(self, "{value}::size({})>>", bits.bits)
            }
            Term::Tuple(elements) => self.join("{", elements, "}", Self::term),
            Term::List(elements) => self.list(elements),
            Term::Improper(list) => {
                self.join("[", &list.elements, " | ", Self::term)?;
                self.term(&list.tail)?;
                self.write_char(']')
            }
            Term::Map(map) => self.standard_struct(term).unwrap_or_else(|| self.map(map)),
            Term::Pid(pid) => write!(
                self,
                "#PID<{}.{}.{}>",
                pid.node.as_str(),
                pid.id,
                pid.serial
            ),
            Term::Port(port) => write!(self, "#Port<{}.{}>", port.node.as_str(), port.id),
            Term::Reference(reference) => {
                write!(self, "#Reference<{}", reference.node().as_str())?;
                let mut words = reference.words().iter().rev();
                words.try_for_each(|word| write!(self, ".{word}"))?;
                self.write_char('>')
            }
            Term::Export(export) => {
                self.write_char('&')?;
                self.atom(export.module.as_str())?;
                self.write_char('.')?;
                self.name(export.function.as_str())?;
                write!(self, "/{}", export.arity)
            }
            Term::Fun(fun) => {
                write!(self, "#Function<{}/{} in ", fun.index, fun.arity)?;
                self.atom(fun.module.as_str())?;
                self.write_char('>')
            }
            Term::Opaque(opaque) => write!(self, "#Opaque<{} bytes>", opaque.bytes().len()),
        }
    }

    fn join<T>(
        &mut self,
        open: &str,
        items: impl IntoIterator<Item = T>,
        close: &str,
        print: impl Fn(&mut Self, T) -> fmt::Result,
    ) -> fmt::Result {
        self.write_str(open)?;
        for (index, item) in items.into_iter().enumerate() {
            self.write_str(if index == 0 { "" } else { ", " })?;
            print(self, item)?;
        }
        self.write_str(close)
    }

    fn atom(&mut self, text: &str) -> fmt::Result {
        if matches!(text, "nil" | "true" | "false" | "Elixir") {
            return self.write_str(text);
        }
        if let Some(alias) = alias(text) {
            return self.write_str(alias);
        }
        self.write_char(':')?;
        self.name(text)
    }

    /// Writes the text of an atom, in quotes if necessary.
    fn name(&mut self, text: &str) -> fmt::Result {
        let body = text.strip_suffix(['?', '!']).unwrap_or(text);
        let is_bare = body.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
            && body.chars().all(|c| is_word(c) || c == '@');
        if is_bare {
            self.write_str(text)
        } else {
            self.quoted(text)
        }
    }

    fn quoted(&mut self, mut text: &str) -> fmt::Result {
        self.write_char('"')?;
        while let Some((at, c)) = text.char_indices().find(|(_, c)| may_need_escape(*c)) {
            self.write_str(&text[..at])?;
            text = &text[at + c.len_utf8()..];
            match c {
                '"' | '\\' => write!(self, "\\{c}"),
                '#' if text.starts_with('{') => self.write_str("\\#"),
                '#' => self.write_char(c),
                '\u{7}'..='\r' => write!(self, "\\{}", char::from(b"abtnvfr"[c as usize - 7])),
                '\u{1b}' => self.write_str("\\e"),
                c => write!(self, "\\u{:04X}", u32::from(c)),
            }?;
        }
        self.write_str(text)?;
        self.write_char('"')
    }

    fn list(&mut self, elements: &[Term]) -> fmt::Result {
        let ascii = |element: &Term| {
            let c = char::from(u8::try_from(element.as_integer()?).ok()?);
            (c.is_ascii() && is_printable(c)).then_some(c)
        };
        if !elements.is_empty() && elements.iter().all(|element| ascii(element).is_some()) {
            self.write_str("~c")?;
            return self.quoted(&elements.iter().filter_map(ascii).collect::<String>());
        }
        let pairs = elements.iter().map(|element| match element.as_tuple()? {
            [key, value] => Some((keyword_key(key)?, value)),
            _ => None,
        });
        if pairs.clone().all(|pair| pair.is_some()) {
            return self.join("[", pairs.flatten(), "]", Self::keyword_pair);
        }
        self.join("[", elements, "]", Self::term)
    }

    fn keyword_pair(&mut self, (key, value): (&str, &Term)) -> fmt::Result {
        self.name(key)?;
        self.write_str(": ")?;
        self.term(value)
    }

    fn map(&mut self, map: &Map) -> fmt::Result {
        if !map.iter().all(|(key, _)| keyword_key(key).is_some()) {
            return self.join("%{", map.iter(), "}", |this, (key, value)| {
                this.term(key)?;
                this.write_str(" => ")?;
                this.term(value)
            });
        }
        let module = module(map);
        write!(self, "%{}", module.unwrap_or_default())?;
        let pairs = map
            .iter()
            .filter_map(|(key, value)| Some((keyword_key(key)?, value)));
        let is_shown = |key| module.is_none() || !matches!(key, "__struct__" | "__exception__");
        self.join(
            "{",
            pairs.filter(|(key, _)| is_shown(*key)),
            "}",
            Self::keyword_pair,
        )
    }

    /// Writes a struct that has a notation of its own. Returns `None` for other maps.
    fn standard_struct(&mut self, term: &Term) -> Option<fmt::Result> {
        let map = term.as_map()?;
        let spaced = |text: String| text.replacen('T', " ", 1);
        Some(match module(map)? {
            "Date" => write!(self, "~D[{}]", from_term::<Date>(term).ok()?),
            "Time" => write!(self, "~T[{}]", from_term::<Time>(term).ok()?),
            "NaiveDateTime" => {
                let time: NaiveDateTime = from_term(term).ok()?;
                write!(self, "~N[{}]", spaced(time.to_string()))
            }
            "DateTime" => {
                let time: DateTime = from_term(term).ok()?;
                let text = spaced(time.to_string());
                let (abbr, zone) = (
                    time.zone_abbr().escape_debug(),
                    time.time_zone().escape_debug(),
                );
                match time.is_utc() {
                    true => write!(self, "~U[{text}]"),
                    false => write!(self, "#DateTime<{text} {abbr} {zone}>"),
                }
            }
            "Decimal" => match map.get_atom("coef")? {
                Term::Big(integer) if integer.bits() > INTEGER_BITS_MAX => return None,
                _ => write!(
                    self,
                    "Decimal.new(\"{}\")",
                    from_term::<Decimal>(term).ok()?
                ),
            },
            "MapSet" => {
                let items = map.get_atom("map")?.as_map()?.iter().map(|(item, _)| item);
                self.join("MapSet.new([", items, "])", Self::term)
            }
            _ => return None,
        })
    }
}

fn is_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// Whether the character may appear in a string, as in `String.printable?/1`.
fn is_printable(c: char) -> bool {
    matches!(c, '\u{7}'..='\r' | '\u{1b}' | ' '..='~' | '\u{a0}'..='\u{fffd}' | '\u{10000}'..)
}

fn may_need_escape(c: char) -> bool {
    match c {
        '"' | '\\' | '#' => true,
        ' '..='~' => false,
        // Bidirectional controls could disguise the text around them.
        '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => true,
        c => c.is_ascii() || !is_printable(c),
    }
}

/// Returns `MyApp.User` for the atom `Elixir.MyApp.User`.
fn alias(atom: &str) -> Option<&str> {
    let alias = atom.strip_prefix("Elixir.")?;
    let is_segment = |segment: &str| {
        segment.starts_with(|c: char| c.is_ascii_uppercase()) && segment.chars().all(is_word)
    };
    let is_plain = alias.split('.').next() != Some("Elixir");
    (is_plain && alias.split('.').all(is_segment)).then_some(alias)
}

/// The alias of a struct's module.
fn module(map: &Map) -> Option<&str> {
    alias(map.get_atom("__struct__")?.as_atom()?.as_str())
}

/// The text of a key that can be written as `key: value`.
fn keyword_key(key: &Term) -> Option<&str> {
    Some(key.as_atom()?.as_str()).filter(|key| !key.starts_with("Elixir."))
}
