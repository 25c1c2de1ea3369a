//! Warnings about variables that are probably mistakes, but do not prevent a start. Any value may
//! be a secret, so only durations are printed.

use tiebeam_core::Setting;

use super::names::{is_known, is_service_link, is_setting, nearest};
use super::variables::Variables;
use crate::util::log::warn;
use crate::util::time::milliseconds_warning;

const DURATIONS: [&str; 10] = [
    "BOOTSTRAP_TIMEOUT",
    "DOWN_NODE_TIMEOUT",
    "DRAIN_TIMEOUT",
    "NET_SETUPTIME",
    "NET_TICKTIME",
    "REPLACE_AFTER",
    "SESSION_TTL",
    "SHUTDOWN_GRACE_PERIOD",
    "STUCK_TIMEOUT",
    "TIMEOUT",
];

/// Logs the unknown `TIEBEAM_*` variables of this process.
pub fn warn_of_unknown_variables() {
    for warning in Variables::from_process().name_warnings() {
        warn!("{warning}");
    }
}

impl Variables {
    pub(crate) fn log_warnings(&self) {
        for warning in self.name_warnings().chain(self.value_warnings()) {
            warn!("{warning}");
        }
    }

    fn name_warnings(&self) -> impl Iterator<Item = String> {
        self.iter()
            .filter(|(name, value)| !is_known(name) && !is_service_link(name, value))
            .map(|(name, _)| unknown(name))
    }

    pub(super) fn value_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (name, value) in self.iter().filter(|(name, _)| is_setting(name)) {
            if is_unexpanded(name, value) {
                warnings.push(format!(
                    "TIEBEAM_{name} contains a variable that was not expanded; env files expand \
                     nothing, and Kubernetes expands only $(NAME), if NAME is defined earlier"
                ));
            }
            if self.has_comment(name) {
                warnings.push(format!(
                    "TIEBEAM_{name} ends in a comment, which is part of its value; move the \
                     comment to its own line. If a cluster already runs with \
                     exactly this value, put verbatim: before it instead"
                ));
            }
            // A supervisor has converted its service's durations.
            if DURATIONS.contains(&name)
                && self.text("CHANNEL").is_none()
                && let Some(warning) = value.parse().ok().and_then(milliseconds_warning)
            {
                warnings.push(format!("TIEBEAM_{name} {warning}"));
            }
        }
        match (self.text("DISCOVER"), self.text("DISCOVERY")) {
            (Some(specs), Some(alias)) if specs != alias => warnings.push(
                "TIEBEAM_DISCOVERY is ignored, because TIEBEAM_DISCOVER is also set".to_owned(),
            ),
            (None, Some(_)) if !cfg!(feature = "discovery") => warnings.push(
                "TIEBEAM_DISCOVERY is ignored; enable the feature `discovery` of tiebeam_node"
                    .to_owned(),
            ),
            _ => {}
        }
        warnings
    }

    fn has_comment(&self, name: &str) -> bool {
        let text = self.literal(name).unwrap_or_default();
        match name {
            // Free text may contain any character.
            "COOKIE" | "INIT_ARG" | "METADATA" => false,
            // Quotes and `verbatim:` also protect a single item.
            "CAPABILITY" if !text.split(',').any(Setting::ends_in_comment) => false,
            _ => Setting::ends_in_comment(text),
        }
    }
}

fn unknown(name: &str) -> String {
    // A line such as `TIEBEAM_COOKIE: c2VjcmV0=` puts its value into the name.
    let (name, rest) = match name.split_once(|c: char| !c.is_ascii_alphanumeric() && c != '_') {
        Some((name, _)) => (name, "..."),
        None => (name, ""),
    };
    let warning = format!("ignoring the unknown variable TIEBEAM_{name}{rest}");
    match nearest(name) {
        Some(setting) => format!("{warning}; did you mean TIEBEAM_{setting}?"),
        None => warning,
    }
}

/// Whether a value contains `$NAME`, `${NAME}` or `$(NAME)`.
fn is_unexpanded(name: &str, value: &str) -> bool {
    let is_reference = |c: char| c.is_ascii_uppercase() || matches!(c, '(' | '{');
    match name {
        // The cluster refuses such a directory, and `$A` is an Erlang term.
        "DATA_DIR" | "INIT_ARG" => false,
        // Free text may contain any character.
        "COOKIE" | "METADATA" => value.starts_with('$') && value.ends_with([')', '}']),
        _ => (value.split('$').skip(1)).any(|rest| rest.starts_with(is_reference)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warnings(name: &str, value: &str) -> String {
        let variables = Variables::new([(format!("TIEBEAM_{name}"), value)]);
        let warnings = variables.name_warnings().chain(variables.value_warnings());
        warnings.collect()
    }

    #[test]
    fn unknown_variable_gets_the_nearest_name() {
        for (name, meant) in [
            ("COKIE", "COOKIE"),
            ("COOKIE: hunter2", "COOKIE"),
            ("JION", "JOIN"),
            ("join", "JOIN"),
            ("DATADIR", "DATA_DIR"),
            ("CAPABILITIES", "CAPABILITY"),
            ("COOKY", "COOKIE"),
            ("NAEM", "NAME"),
            ("META_DATA", "METADATA"),
            ("SSL_KEY", "TLS_KEY"),
        ] {
            let warning = warnings(name, "hunter2");
            assert!(warning.ends_with(&format!("TIEBEAM_{meant}?")), "{warning}");
            assert!(!warning.contains("hunter2"), "{warning}");
        }
    }

    #[test]
    fn unrelated_variable_gets_no_suggestion() {
        let names = "VERSION HOME PATH TAG MODE ROLE ENV USER USERNAME NAMESPACE DEBUG IMAGE URL \
                     REF ROOT ENABLED LOG_LEVEL DATABASE_URL A CONFIG_DIR TMP_DIR API_KEY DB_HOST \
                     MAX_MEMORY NO_COLOR BUILD_ID";
        for name in names.split(' ').chain([""]) {
            let expected = format!("ignoring the unknown variable TIEBEAM_{name}");
            assert_eq!(warnings(name, "hunter2"), expected);
        }
    }

    #[test]
    fn comment_gets_a_warning() {
        let names = "DATA_DIR CLUSTER_ID ZONE CAPABILITY PROCESS COOKIE_FILE TLS_CA";
        for name in names.split(' ') {
            for value in [
                "a # hunter2",
                "a\t#hunter2\r",
                "\"a\" # hunter2",
                "#hunter2",
            ] {
                let warning = warnings(name, value);
                assert!(warning.starts_with(&format!("TIEBEAM_{name} ends in a comment")));
                assert!(!warning.contains("hunter2"), "{warning}");
            }
            for value in ["a#1", "\"a #1\"\r", "verbatim:a #1"] {
                assert_eq!(warnings(name, value), "");
            }
        }
        assert_eq!(warnings("CAPABILITY", "a,'b #1', verbatim:c #2"), "");
        for name in ["COOKIE", "INIT_ARG", "METADATA"] {
            assert_eq!(warnings(name, "[a, #{}]"), "");
        }
    }

    #[test]
    fn service_links_get_no_warning() {
        for service in ["", "X_", "MY_SERVICE_"] {
            for (name, value) in [
                ("SERVICE_HOST", "127.0.0.1"),
                ("SERVICE_PORT", "1"),
                ("SERVICE_PORT_ERL_DIST", "1"),
                ("PORT", "tcp://127.0.0.1:1"),
                ("PORT_1_UDP", "udp://127.0.0.1:1"),
                ("PORT_1_TCP_ADDR", "127.0.0.1"),
                ("PORT_1_TCP_PORT", "1"),
                ("PORT_1_SCTP_PROTO", "sctp"),
            ] {
                assert_eq!(warnings(&format!("{service}{name}"), value), "");
            }
        }
    }

    #[test]
    fn milliseconds_get_a_warning_but_whole_minutes_do_not() {
        for name in DURATIONS {
            for (value, meant) in [("500", "0.5"), ("\"5000\"\r", "5"), ("60000", "60")] {
                let warning = warnings(name, value);
                assert!(warning.contains(name) && warning.ends_with(&format!(" {meant}")));
            }
            for value in ["0.5", "5", "300", "600", "3600", "86400", "5000.0"] {
                assert_eq!(warnings(name, value), "");
            }
        }
    }

    #[test]
    fn unexpanded_variable_gets_a_warning() {
        for (name, value) in [
            ("NAME", "app@$(POD_IP)"),
            ("NAME", "app@$POD_IP"),
            ("ZONE", "${POD_ZONE}"),
            ("COOKIE", "$(POD_COOKIE)"),
        ] {
            let warning = warnings(name, value);
            assert!(warning.contains("not expanded") && !warning.contains("POD"));
        }
        assert_eq!(warnings("COOKIE", "a$B$(c"), "");
    }
}
