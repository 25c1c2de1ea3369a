//! The names of the `TIEBEAM_*` variables, without the prefix.

/// The variables that users set.
const SETTINGS: &str = "\
    ADDRESS BOOTSTRAP_TIMEOUT CAPABILITY CLUSTER_ID COMMON_PORT CONNECT_ALL COOKIE COOKIE_FILE \
    DATA_DIR DISCOVER DOWN_NODE_TIMEOUT DRAIN_TIMEOUT EPMD EVICT EXPECT HIDDEN HTTP HTTP_HOST \
    HTTP_REMOTE_STATUS INIT_ARG JOIN LISTEN LISTEN_PORT LOG_FORMAT MAX_CALLS MAX_HANDLES METADATA \
    NAME NET_SETUPTIME NET_TICKTIME NO_CLUSTER NO_VOTE PREVENT_OVERLAPPING_PARTITIONS PROCESS \
    PROFILE READY_WHEN_ALONE REJOIN REPLACE_AFTER SESSION_TTL STUCK_TIMEOUT THREADS TIMEOUT \
    TLS_ANY_HOST TLS_CA TLS_CERT TLS_KEY TLS_REQUIRE_CLIENT_CERT VOTERS ZONE CLUSTER DISCOVERY";

/// The variables that Tiebeam sets for a supervised service or command.
const INTERNAL: &str = "CHANNEL INIT_ARG_FOLLOWS OWN_LOGGER PARENT SERVICE_TAGS TOKEN";

/// The variables of the Mix compilers, and of the scripts that test and release Tiebeam.
const BUILD: &str = "\
    BUILD NIF NIF_FROM WRAPPER \
    BIN CHAOS_EBIN FULL FUZZ_SECONDS PATHS RELEASES RELEASES_DIR REPEAT REPORT REPOSITORY TARGETS \
    TEST_VM";

/// Likely guesses whose spelling would suggest the wrong variable.
const SYNONYMS: &[(&str, &str)] = &[
    ("SEED SEEDS SEED_NODES PEERS NODES HOSTS", "JOIN"),
    ("NODE NODE_NAME NODENAME LONGNAME SHORTNAME", "NAME"),
    ("PORT BIND_PORT NODE_PORT", "LISTEN_PORT"),
    ("HTTP_PORT HTTPPORT", "HTTP"),
    ("TLS_CACERT TLS_CACERTFILE TLS_CA_CERT SSL_CA", "TLS_CA"),
    ("TLS_CLIENT_CERT SSL_CERT", "TLS_CERT"),
    ("TLS_PRIVATE_KEY SSL_KEY", "TLS_KEY"),
    ("VOTER NON_VOTING", "NO_VOTE"),
    ("BOOTSTRAP_EXPECT EXPECTED_VOTERS", "EXPECT"),
    ("SESSION_TIMEOUT", "SESSION_TTL"),
    ("DB_DIR RAFT_DIR", "DATA_DIR"),
];

/// Words that point to one setting, in a name that resembles none.
const KEYWORDS: &[(&str, &str)] = &[
    ("DATA DATAPATH STORAGE STORE", "DATA_DIR"),
    ("DNS", "DISCOVERY"),
    ("EXPECTED", "EXPECT"),
    ("BOOTSTRAP", "BOOTSTRAP_TIMEOUT"),
    ("DRAIN", "DRAIN_TIMEOUT"),
    ("SESSION LEASE", "SESSION_TTL"),
    ("REPLACE", "REPLACE_AFTER"),
    ("TICK", "NET_TICKTIME"),
    ("SETUP", "NET_SETUPTIME"),
    ("THREAD", "THREADS"),
    ("VOTER", "VOTERS"),
    ("CAP CAPS", "CAPABILITY"),
    ("AUTOJOIN", "JOIN"),
    ("ERLANGCOOKIE", "COOKIE"),
];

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

/// Returns the setting that an unknown name most likely means: a synonym, a typo, a longer or
/// shorter form, or else the setting of a keyword. Returns `None` for an unrelated name.
pub(super) fn nearest(name: &str) -> Option<&'static str> {
    let name = name.to_ascii_uppercase();
    if let Some((_, setting)) = SYNONYMS.iter().find(|(names, _)| lists(names, &name)) {
        return Some(setting);
    }
    let resembles = |setting: &&str| {
        is_typo(&name, setting) || is_part(&name, setting) || is_part(setting, &name)
    };
    let similar = SETTINGS.split(' ').filter(resembles);
    let most_similar = similar.min_by_key(|setting| edit_distance(&name, setting));
    most_similar.or_else(|| {
        let has_any = |words| name.split('_').any(|word| lists(words, word));
        let (_, setting) = KEYWORDS.iter().find(|(words, _)| has_any(words))?;
        Some(*setting)
    })
}

/// Whether at most a third of the letters differ, or two have changed places.
fn is_typo(name: &str, setting: &str) -> bool {
    let letters = |text: &str| {
        let mut letters: Vec<_> = text.bytes().collect();
        letters.sort_unstable();
        letters
    };
    let distance = edit_distance(name, setting);
    distance <= name.len().max(setting.len()) / 3
        || (distance == 2 && letters(name) == letters(setting))
}

/// Whether `part` consists of whole words of `name`, or is at least its first half.
fn is_part(part: &str, name: &str) -> bool {
    format!("_{name}_").contains(&format!("_{part}_"))
        || (name.starts_with(part) && 2 * part.len() >= name.len())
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
