//! Reads the settings of a service from the environment: the variables of an application, and a
//! few of its own. A supervisor passes its child the same variables.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use super::init_arg::InitArg;
use crate::application;
pub(crate) use crate::application::variables::Variables;
use crate::application::variables::seconds;
use crate::service::dispatcher::Limits;
use crate::term::Atom;

/// Default maximum number of calls per method: more than a busy node's processes issue
/// concurrently.
const MAX_CALLS: usize = 10_000;

/// Default maximum number of open handles.
const MAX_HANDLES: usize = 100_000;

/// Default time for which abandoned calls may hold all threads of a method.
const STUCK_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Settings {
    /// An error here matters only once the service uses its node.
    pub(crate) application: Result<application::Settings, String>,
    /// Whether the node starts with the service, instead of at its first use.
    pub(crate) needs_node: bool,
    /// The node that supervises the service, if that VM is distributed.
    pub(crate) parent: Option<Atom>,
    pub(crate) init_arg: Arc<InitArg>,
    /// Further tags of the registration. `Tiebeam.RustService.Router` defines them.
    pub(crate) tags: Vec<String>,
    pub(crate) limits: Limits,
    pub(crate) drain_timeout: Duration,
}

impl Variables {
    pub(crate) fn is_supervised(&self) -> bool {
        self.text("CHANNEL").is_some()
    }

    pub(crate) fn settings(&self) -> Result<Settings, String> {
        self.log_warnings();
        let needs_node = !self.is_supervised()
            || !self.is_on("NO_CLUSTER")?
            || !self.is_on("HIDDEN")?
            || ["JOIN", "DISCOVER", "DISCOVERY", "HTTP"]
                .iter()
                .any(|name| self.text(name).is_some());
        let application = match self.application() {
            Err(error) if needs_node => return Err(error),
            application => application,
        };
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Ok(Settings {
            application,
            needs_node,
            parent: self.read("PARENT", Atom::new)?,
            init_arg: Arc::new(InitArg::read(self)?),
            tags: self.labels("SERVICE_TAGS"),
            limits: Limits {
                calls: self.read("MAX_CALLS", count)?.unwrap_or(MAX_CALLS),
                handles: self.read("MAX_HANDLES", count)?.unwrap_or(MAX_HANDLES),
                threads: self.read("THREADS", count)?.unwrap_or(cores),
                stuck_timeout: match self.text("STUCK_TIMEOUT") {
                    Some("infinity") => Duration::MAX,
                    _ => self
                        .read("STUCK_TIMEOUT", seconds)?
                        .unwrap_or(STUCK_TIMEOUT),
                },
            },
            drain_timeout: self.drain_timeout()?,
        })
    }

    fn application(&self) -> Result<application::Settings, String> {
        if self.is_supervised() && self.text("PARENT").is_none() {
            // The service inherits the variables that a release's start script exports.
            let remedy = match std::env::var_os("RELEASE_ROOT") {
                Some(_) => "set RELEASE_DISTRIBUTION to name or sname",
                None => "start it with --name or --sname",
            };
            return Err(format!(
                "the VM was not distributed when the service started; {remedy}, or pass \
                 start_distribution: true"
            ));
        }
        application::Settings::read(self).map_err(|error| match self.text("NAME") {
            Some(_) => error,
            None => format!("{error}, or start the service from Elixir"),
        })
    }
}

fn count(text: &str) -> Result<usize, &'static str> {
    let count = text.parse().map(|count: NonZeroU32| count.get() as usize);
    count.map_err(|_| "expected a positive integer")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn init_arg_loses_only_the_quotes_that_its_type_rejects() {
        let read = |text| InitArg::read(&Variables::new([("TIEBEAM_INIT_ARG", text)])).unwrap();
        for text in ["50", "\"50\"\r", "'50'"] {
            assert_eq!(read(text).decode(), Ok(50_u32));
        }
        assert_eq!(read(r#""<<"a">>""#).decode(), Ok("a".to_owned()));
        assert_eq!(read("\"[1]\"").decode(), Ok(vec![91_u32, 49, 93]));
        assert!(read("'many'").decode::<u32>().is_err());
    }

    #[test]
    fn error_names_variable() {
        for invalid in [
            ("TIEBEAM_NAME", "billing"),
            ("TIEBEAM_THREADS", "0"),
            ("TIEBEAM_MAX_HANDLES", "0"),
            ("TIEBEAM_INIT_ARG", "#{fee"),
            ("TIEBEAM_STUCK_TIMEOUT", "never"),
        ] {
            let name = ("TIEBEAM_NAME", "billing@127.0.0.1");
            let variables = Variables::new([name, ("TIEBEAM_COOKIE", "secret"), invalid]);
            let error = variables.settings().err().unwrap();
            assert!(error.contains(invalid.0), "{error}");
        }
    }
}
