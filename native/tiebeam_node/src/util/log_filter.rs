//! Reads `RUST_LOG`. `tracing` takes any word that it does not know for a target, and then
//! disables all others, so a small mistake would silence the log. Here such a word is a target that
//! logs everything, beside all warnings.

/// Returns the directives of `RUST_LOG` as `tracing` spells them, or `None` if there are none.
pub fn log_filter() -> Option<String> {
    normalize(&std::env::var("RUST_LOG").ok()?)
}

fn normalize(filter: &str) -> Option<String> {
    let (mut default, mut targets) = (None, Vec::new());
    for directive in filter.split(',').map(trim).filter(|it| !it.is_empty()) {
        if let Some((target, name)) = directive.split_once('=') {
            targets.push(format!("{}={}", trim(target), level(name).unwrap_or(name)));
        } else if let Some(level) = level(directive) {
            default = Some(level);
        } else {
            // A target, or a misspelt level.
            default.get_or_insert("warn");
            targets.push(directive.to_owned());
        }
    }
    targets.extend(default.map(String::from));
    (!targets.is_empty()).then(|| targets.join(","))
}

/// Removes the quotes and line ends that an env file may leave, and the colon of an atom.
fn trim(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || c == '"' || c == '\'')
        .trim_start_matches(':')
}

/// Accepts the levels of `tracing` and of `Logger`.
fn level(name: &str) -> Option<&'static str> {
    Some(match trim(name).to_ascii_lowercase().as_str() {
        "0" | "off" | "none" => "off",
        "1" | "error" | "critical" | "alert" | "emergency" => "error",
        "2" | "warn" | "warning" | "notice" => "warn",
        "3" | "info" => "info",
        "4" | "debug" => "debug",
        "5" | "trace" | "all" => "trace",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_is_read_as_meant() {
        for (filter, expected) in [
            ("WARNING", "warn"),
            (":critical", "error"),
            ("\"info\"\r", "info"),
            ("'debug, app::db = warning,'\n", "app::db=warn,debug"),
            ("app=info", "app=info"),
            ("app=loud", "app=loud"),
            ("wran", "wran,warn"),
            ("none,app", "app,off"),
        ] {
            assert_eq!(normalize(filter).as_deref(), Some(expected));
        }
        assert_eq!(normalize("\"\"\r"), None);
    }
}
