//! The names of the `TIEBEAM_*` variables, without the prefix.

/// The variables that users set.
const SETTINGS: &str = "\
    ADDRESS BOOTSTRAP_TIMEOUT CAPABILITY CLUSTER_ID COMMON_PORT CONNECT_ALL COOKIE COOKIE_FILE \
    DATA_DIR DISCOVER DRAIN_TIMEOUT EPMD EVICT EXPECT HIDDEN HTTP HTTP_HOST INIT_ARG JOIN LISTEN \
    LISTEN_PORT LOG_FORMAT MAX_CALLS MAX_HANDLES METADATA NAME NET_SETUPTIME NET_TICKTIME \
    NO_CLUSTER NO_VOTE PREVENT_OVERLAPPING_PARTITIONS PROCESS PROFILE READY_WHEN_ALONE REJOIN \
    REPLACE_AFTER SESSION_TTL STUCK_TIMEOUT THREADS TIMEOUT TLS_ANY_HOST TLS_CA TLS_CERT TLS_KEY \
    TLS_REQUIRE_CLIENT_CERT VOTERS ZONE CLUSTER DISCOVERY";

/// The variables that Tiebeam sets for a supervised service or command.
const INTERNAL: &str = "CHANNEL INIT_ARG_FOLLOWS OWN_LOGGER PARENT SERVICE_TAGS TOKEN";

/// The variables of the Mix compilers, and of the scripts that test and release Tiebeam.
const BUILD: &str = "\
    BUILD NIF NIF_FROM WRAPPER \
    BIN CHAOS_EBIN FULL FUZZ_SECONDS PATHS RELEASES RELEASES_DIR REPEAT REPORT REPOSITORY TARGETS \
    TEST_VM";

/// Likely guesses whose spelling would suggest the wrong variable.
const SYNONYMS: [(&str, &str); 4] = [
    ("SEED SEEDS SEED_NODES PEERS NODES HOSTS", "JOIN"),
    ("NODE NODE_NAME", "NAME"),
    ("PORT", "LISTEN_PORT"),
    ("VOTER", "NO_VOTE"),
];

/// Up to this edit distance, a name counts as a typo, if half of it is intact.
const MAX_TYPO_DISTANCE: usize = 2;

fn lists(names: &str, name: &str) -> bool {
    names.split(' ').any(|listed| listed == name)
}

pub(super) fn is_setting(name: &str) -> bool {
    lists(SETTINGS, name)
}

pub(super) fn is_known(name: &str) -> bool {
    is_setting(name) || lists(INTERNAL, name) || lists(BUILD, name)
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

/// Returns the setting that an unknown name most likely means: a synonym, a typo, or a longer or
/// shorter form.
pub(super) fn nearest(name: &str) -> &'static str {
    let name = name.to_ascii_uppercase();
    if let Some((_, setting)) = SYNONYMS.iter().find(|(names, _)| lists(names, &name)) {
        return setting;
    }
    let rank = |setting: &&str| {
        let distance = edit_distance(&name, setting);
        let overlaps = name.contains(setting) || setting.contains(&name);
        let is_typo = distance <= MAX_TYPO_DISTANCE.min(name.len() / 2);
        (!overlaps && !is_typo, distance)
    };
    SETTINGS.split(' ').min_by_key(rank).unwrap_or_default()
}

/// The Levenshtein distance.
fn edit_distance(from: &str, to: &str) -> usize {
    let mut row: Vec<_> = (0..=to.len()).collect();
    for old in from.bytes() {
        let mut diagonal = row[0];
        row[0] += 1;
        for (index, new) in to.bytes().enumerate() {
            let replaced = diagonal + usize::from(old != new);
            diagonal = row[index + 1];
            row[index + 1] = replaced.min(diagonal + 1).min(row[index] + 1);
        }
    }
    row[to.len()]
}
