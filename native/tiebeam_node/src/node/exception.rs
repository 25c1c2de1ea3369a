//! Formats the errors of remote calls as Elixir's `Exception.format/3` does.

use std::fmt;

use tiebeam_wire::Term;
use tiebeam_wire::elixir::inspect;

/// Maximum number of stack frames shown: the BEAM's default backtrace depth.
const FRAMES_MAX: usize = 8;

/// The key under which the top frame's location holds a computed exception message.
const MESSAGE: &str = "exception_message";

/// The reason and the stack trace of an error.
pub(super) struct Report<'a>(pub(super) &'a Term, pub(super) &'a Term);

impl fmt::Display for Report<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(reason, stack) = self;
        let frames = stack.as_list().unwrap_or_default().iter();
        let frames: Vec<Frame<'_>> = frames.take(FRAMES_MAX).filter_map(Frame::parse).collect();
        match exception_module(reason) {
            Some(module) => {
                let computed = frames.first().and_then(|top| text(top.location(MESSAGE)?));
                let message = stored_message(reason).or(computed);
                let message = message.unwrap_or_else(|| inspect(reason).to_string());
                write!(f, "** ({}) {message}", inspect(module))?;
            }
            None => {
                let (name, message) = normalize(reason, frames.first());
                write!(f, "** ({name}) {message}")?;
            }
        }
        frames.iter().try_for_each(|frame| {
            f.write_str("\n    ")?;
            let line = frame.location("line").and_then(Term::as_integer);
            if let Some((file, line)) = frame.location("file").and_then(text).zip(line) {
                write!(f, "{file}:{line}: ")?;
            }
            write!(f, "{frame}")
        })
    }
}

/// Whether the reason is an exception whose message only its `message/1` callback knows.
pub(super) fn computes_message(reason: &Term) -> bool {
    exception_module(reason).is_some() && stored_message(reason).is_none()
}

/// Adds a computed message to the top frame's location, where OTP puts `error_info`.
pub(super) fn attach_message(stack: &mut Term, message: Term) {
    if let Term::List(frames) = stack
        && let Some(Term::Tuple(top)) = frames.first_mut()
        && let Some(Term::List(location)) = top.last_mut()
    {
        location.push(Term::tuple([Term::atom(MESSAGE), message]));
    }
}

fn exception_module(reason: &Term) -> Option<&Term> {
    let map = reason.as_map()?;
    map.get_atom("__exception__")
        .and(map.get_atom("__struct__"))
}

fn stored_message(exception: &Term) -> Option<String> {
    let message = exception.as_map()?.get_atom("message")?.as_binary()?;
    Some(String::from_utf8_lossy(message).into_owned())
}

fn text(term: &Term) -> Option<String> {
    tiebeam_wire::value::from_term(term).ok()
}

/// Returns the name and the message of the exception that Elixir uses for an Erlang error.
fn normalize(reason: &Term, top: Option<&Frame<'_>>) -> (&'static str, String) {
    let (tag, details) = match reason.as_tuple() {
        Some([tag, details @ ..]) => (tag, details),
        _ => (reason, &[][..]),
    };
    let with = |text: &str, term: &Term| format!("{text}: {}", inspect(term));
    match (tag.as_atom().map_or("", |tag| tag.as_str()), details, top) {
        ("badarg", [], _) => ("ArgumentError", "argument error".into()),
        ("badarg", [term], _) => ("ArgumentError", with("argument error", term)),
        ("badarith", [], _) => (
            "ArithmeticError",
            "bad argument in arithmetic expression".into(),
        ),
        ("badfun", [term], _) => ("BadFunctionError", with("expected a function, got", term)),
        ("badmap", [term], _) => ("BadMapError", with("expected a map, got", term)),
        ("badmatch", [term], _) => (
            "MatchError",
            with("no match of right hand side value", term),
        ),
        ("case_clause", [term], _) => ("CaseClauseError", with("no case clause matching", term)),
        ("try_clause", [term], _) => ("TryClauseError", with("no try clause matching", term)),
        ("with_clause", [term], _) => ("WithClauseError", with("no with clause matching", term)),
        ("badkey", [key, map @ ..], _) => {
            // The functions of `:maps` leave the map in the stack trace.
            let args = top
                .filter(|top| top.module.is_atom("maps"))
                .map(|top| top.args);
            let missing = format!("key {} not found", inspect(key));
            match map.first().or_else(|| args?.last()) {
                Some(map) => ("KeyError", with(&format!("{missing} in"), map)),
                None => ("KeyError", missing),
            }
        }
        ("system_limit", [], _) => ("SystemLimitError", "a system limit has been reached".into()),
        ("function_clause", [], Some(top)) => (
            "FunctionClauseError",
            format!("no function clause matching in {top}"),
        ),
        ("undef", [], Some(top)) => {
            let hint = match top.module.as_atom().map_or("", |module| module.as_str()) {
                module
                    if module.starts_with(char::is_uppercase) && !module.starts_with("Elixir.") =>
                {
                    format!("; Elixir modules have a prefix, try \"Elixir.{module}\"")
                }
                _ => String::new(),
            };
            (
                "UndefinedFunctionError",
                format!("function {top} is undefined{hint}"),
            )
        }
        _ => ("ErlangError", with("Erlang error", reason)),
    }
}

/// An entry of a stack trace. It displays as `Module.function/arity`.
struct Frame<'a> {
    module: &'a Term,
    function: &'a str,
    arity: usize,
    /// The arguments, if the trace has them.
    args: &'a [Term],
    location: &'a [Term],
}

impl<'a> Frame<'a> {
    fn parse(frame: &'a Term) -> Option<Self> {
        let [module, Term::Atom(function), args, Term::List(location)] = frame.as_tuple()? else {
            return None;
        };
        let arity = match args {
            Term::List(args) => args.len(),
            arity => usize::try_from(arity.as_integer()?).ok()?,
        };
        Some(Self {
            module,
            function: function.as_str(),
            arity,
            args: args.as_list().unwrap_or_default(),
            location,
        })
    }

    fn location(&self, key: &str) -> Option<&'a Term> {
        self.location
            .iter()
            .find_map(|item| match item.as_tuple()? {
                [name, value] if name.is_atom(key) => Some(value),
                _ => None,
            })
    }
}

impl fmt::Display for Frame<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let function = self.function.escape_debug();
        write!(f, "{}.{function}/{}", inspect(self.module), self.arity)
    }
}
