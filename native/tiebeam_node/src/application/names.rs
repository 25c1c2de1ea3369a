//! The names of the `TIEBEAM_*` variables, without the prefix.

/// The variables that users set.
const SETTINGS: &str = "\
    ADDRESS BOOTSTRAP_TIMEOUT CAPABILITY CLUSTER_ID COMMON_PORT CONNECT_ALL COOKIE COOKIE_FILE \
    DATA_DIR DISCOVER DOWN_NODE_TIMEOUT DRAIN_TIMEOUT EPMD EVICT EXPECT HIDDEN HTTP HTTP_HOST \
    HTTP_REMOTE_STATUS INIT_ARG JOIN LISTEN LISTEN_PORT LOG_FORMAT MAX_CALLS MAX_HANDLES METADATA \
    NAME NET_SETUPTIME NET_TICKTIME NO_CLUSTER NO_VOTE PREVENT_OVERLAPPING_PARTITIONS PROCESS \
    PROFILE READY_WHEN_ALONE REJOIN REPLACE_AFTER SESSION_TTL SHUTDOWN_GRACE_PERIOD STUCK_TIMEOUT \
    THREADS TIMEOUT TLS_ANY_HOST TLS_CA TLS_CERT TLS_KEY TLS_REQUIRE_CLIENT_CERT VOTERS ZONE \
    DISCOVERY";

/// The variables that Tiebeam sets for a supervised service or command.
const INTERNAL: &str = "CHANNEL CLUSTER INIT_ARG_FOLLOWS OWN_LOGGER PARENT SERVICE_TAGS TOKEN";

/// The variables of the Mix compilers, and of the scripts that test and release Tiebeam.
const BUILD: &str = "\
    BUILD NIF NIF_FROM \
    BIN CHAOS_EBIN FULL FUZZ_SECONDS PATHS RELEASES RELEASES_DIR REPEAT REPORT REPOSITORY TARGETS \
    TEST_VM";

/// Minimum similarity, from 0 to 1, between an unknown name and the setting that is suggested.
const MIN_SIMILARITY: f64 = 0.6;

/// The variables that are read only to be refused.
const REFUSED: &str = "DRAINING_REPLY";

fn lists(names: &str, name: &str) -> bool {
    names.split(' ').any(|listed| listed == name)
}

pub(super) fn is_setting(name: &str) -> bool {
    lists(SETTINGS, name)
}

pub(super) fn is_known(name: &str) -> bool {
    is_setting(name) || lists(INTERNAL, name) || lists(BUILD, name) || lists(REFUSED, name)
}

/// Whether Kubernetes sets this variable for a Service named `tiebeam` or `tiebeam-*`.
pub(super) fn is_service_link(name: &str, value: &str) -> bool {
    let words: Vec<_> = name.split('_').collect();
    (0..words.len()).any(|start| match words[start..] {
        ["SERVICE", "HOST"] | ["SERVICE", "PORT", ..] => true,
        ["PORT", number, "TCP" | "UDP" | "SCTP", ..] => number.parse::<u16>().is_ok(),
        ["PORT"] => matches!(value.split_once("://"), Some(("tcp" | "udp" | "sctp", _))),
        _ => false,
    })
}

/// Returns the setting that an unknown name is most likely a misspelling of, if any.
pub(super) fn nearest(name: &str) -> Option<&'static str> {
    let name = name.to_ascii_uppercase();
    let score = |setting| {
        (
            strsim::normalized_damerau_levenshtein(&name, setting),
            setting,
        )
    };
    let scores = SETTINGS.split(' ').map(score);
    let (similarity, setting) = scores.max_by(|a, b| a.0.total_cmp(&b.0))?;
    (similarity >= MIN_SIMILARITY).then_some(setting)
}
