//! The meaning of each `TIEBEAM_*` variable, for applications, services and the CLI.

use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;
use std::str::FromStr;
use std::time::Duration;

use tiebeam_core::Setting;
use tiebeam_wire::handshake::NodeName;

use super::settings::Settings;
use super::shutdown::DRAIN_TIMEOUT;
use super::variables::{Variables, flag, seconds};
use crate::cluster::membership::ClusterConfig;
use crate::cluster::raft::Voters;
#[cfg(feature = "discovery")]
use crate::discovery::Spec;
use crate::setup::{Config, Cookie, EpmdMode, TlsConfig};
#[cfg(feature = "discovery")]
use crate::util::log::warn;

/// Variables that work only if a feature of this crate is enabled.
const FEATURES: [(&str, &str, bool); 4] = [
    ("DATA_DIR", "store", cfg!(feature = "store")),
    ("DISCOVER", "discovery", cfg!(feature = "discovery")),
    ("HTTP", "http", cfg!(feature = "http")),
    ("TLS_CA", "tls", cfg!(feature = "tls-no-provider")),
];

impl Settings {
    pub(crate) fn read(variables: &Variables) -> Result<Self, String> {
        for (name, feature, is_enabled) in FEATURES {
            // Memory needs no feature.
            if !is_enabled
                && variables
                    .text(name)
                    .is_some_and(|text| !Setting::is_memory(text))
            {
                return Err(format!(
                    "TIEBEAM_{name} is not supported by this build; \
                     enable the feature `{feature}` of tiebeam_node"
                ));
            }
        }
        Ok(Self {
            node: variables.node()?,
            cluster: match variables.is_on("NO_CLUSTER")? {
                true => None,
                false => Some(variables.cluster()?),
            },
            join: variables.list("JOIN", node_name)?,
            #[cfg(feature = "discovery")]
            discover: variables.discover()?,
            #[cfg(feature = "http")]
            http: variables.read("HTTP", http_address)?,
            #[cfg(feature = "http")]
            http_hosts: variables.list("HTTP_HOST", str::parse)?,
            #[cfg(feature = "http")]
            http_remote_status: variables.is_on("HTTP_REMOTE_STATUS")?,
            capabilities: variables.labels("CAPABILITY"),
            drain_timeout: variables.drain_timeout()?,
            starting: false,
        })
    }
}

impl Variables {
    pub(crate) fn drain_timeout(&self) -> Result<Duration, String> {
        Ok(self
            .read("DRAIN_TIMEOUT", seconds_or_zero)?
            .unwrap_or(DRAIN_TIMEOUT))
    }

    #[cfg(feature = "discovery")]
    fn discover(&self) -> Result<Vec<Spec>, String> {
        if let Some(specs) = self.read("DISCOVER", Spec::parse_list)? {
            return Ok(specs);
        }
        // An application may have a variable of its own with this name, and must still start.
        let alias = self.read("DISCOVERY", Spec::parse_list);
        if alias.is_err() {
            warn!(
                "TIEBEAM_DISCOVERY is ignored, because it is not a valid list of strategies such \
                 as dns:app.internal; rename it to TIEBEAM_DISCOVER to see the error"
            );
        }
        Ok(alias.ok().flatten().unwrap_or_default())
    }

    fn node(&self) -> Result<Config, String> {
        let name = self.read("NAME", node_name)?;
        let name =
            name.ok_or("TIEBEAM_NAME is not set; set it to a node name such as app@10.0.0.5")?;
        // Not trimmed: a BEAM node with the same env file does not trim its cookie either.
        let cookie = match (self.literal("COOKIE"), self.path("COOKIE_FILE")) {
            (Some(cookie), _) => Ok(Cookie::new(cookie)),
            (None, Some(path)) => Cookie::from_file(path),
            (None, None) => Cookie::from_home(),
        };
        let cookie = cookie.map_err(|error| format!("{error} (or set TIEBEAM_COOKIE)"))?;
        let mut config = Config::new(name, cookie);
        if let Some(port) = self.read("COMMON_PORT", NonZeroU16::from_str)? {
            config = config.common_port(port.get());
        }
        config.addresses.extend(self.list("ADDRESS", address)?);
        self.set(&mut config.port, "LISTEN_PORT", str::parse)?;
        self.set(&mut config.listen, "LISTEN", ip_address)?;
        self.set(&mut config.epmd, "EPMD", epmd)?;
        self.set(&mut config.hidden, "HIDDEN", flag)?;
        self.set(&mut config.rejoin, "REJOIN", flag)?;
        if self.is_on("DRAINING_REPLY")? {
            return Err(
                "TIEBEAM_DRAINING_REPLY is not supported; unset it, and have callers \
                        handle the exit with `noproc` by which a draining node refuses a call"
                    .to_owned(),
            );
        }
        self.set(&mut config.connect_all, "CONNECT_ALL", flag)?;
        let prevent = &mut config.prevent_overlapping_partitions;
        self.set(prevent, "PREVENT_OVERLAPPING_PARTITIONS", flag)?;
        self.set(&mut config.net_ticktime, "NET_TICKTIME", seconds)?;
        self.set(&mut config.net_setuptime, "NET_SETUPTIME", seconds)?;
        config.tls = self.tls()?;
        Ok(config)
    }

    fn tls(&self) -> Result<Option<TlsConfig>, String> {
        let any_host = self.is_on("TLS_ANY_HOST")?;
        let require = self.is_on("TLS_REQUIRE_CLIENT_CERT")?;
        let tls = match ["TLS_CA", "TLS_CERT", "TLS_KEY"].map(|name| self.path(name)) {
            [None, None, None] if !require => return Ok(None),
            [Some(ca), None, None] if !require => TlsConfig::new(ca),
            [Some(ca), Some(cert), Some(key)] => TlsConfig::new(ca).identity(cert, key),
            _ => {
                return Err("incomplete TLS settings; \
                            set TIEBEAM_TLS_CA, TIEBEAM_TLS_CERT and TIEBEAM_TLS_KEY"
                    .to_owned());
            }
        };
        Ok(Some(
            tls.verify_host(!any_host)
                .require_client_certificate(require),
        ))
    }

    /// Not trimmed: the cluster refuses an ID that trimming would change.
    fn cluster_id(&self) -> Result<Option<&str>, &'static str> {
        match (self.literal("CLUSTER_ID"), self.literal("CLUSTER")) {
            // Ignoring it would put this node into another cluster than the one meant.
            (id, Some(meant)) if id != Some(meant) => {
                Err("TIEBEAM_CLUSTER is not a setting; set TIEBEAM_CLUSTER_ID instead")
            }
            (id, _) => Ok(id),
        }
    }

    fn cluster(&self) -> Result<ClusterConfig, String> {
        let mut config = self.read("PROFILE", profile)?.unwrap_or_default();
        if let Some(id) = self.cluster_id()? {
            config = config.cluster_id(id);
        }
        self.set(&mut config.process, "PROCESS", str::parse)?;
        self.set(&mut config.evict, "EVICT", flag)?;
        self.set(&mut config.replace_after, "REPLACE_AFTER", seconds)?;
        let grace_period = &mut config.shutdown_grace_period;
        self.set(grace_period, "SHUTDOWN_GRACE_PERIOD", seconds)?;
        config = config.metadata(self.text("METADATA").unwrap_or_default());
        // The cluster trims the directory and the zone.
        #[cfg(feature = "store")]
        if let Some(directory) = self.literal_path("DATA_DIR") {
            config = config.data_dir(directory);
        }
        #[cfg(not(feature = "store"))]
        if self.literal("DATA_DIR").is_some_and(Setting::is_memory) {
            config = config.in_memory();
        }
        let voters = self.list("VOTERS", node_name)?;
        if let Some(zone) = self.literal("ZONE") {
            config = config.zone(zone);
        }
        config = config.voter(!self.is_on("NO_VOTE")?);
        config = config.ready_when_alone(self.is_on("READY_WHEN_ALONE")?);
        if let Some(timeout) = self.read("BOOTSTRAP_TIMEOUT", seconds)? {
            config = config.bootstrap_timeout(timeout);
        }
        if let Some(timeout) = self.read("DOWN_NODE_TIMEOUT", seconds)? {
            config = config.down_node_timeout(timeout);
        }
        if let Some(ttl) = self.read("SESSION_TTL", seconds)? {
            config = config.session(ttl);
        }
        match (voters.is_empty(), self.read("EXPECT", expected_voters)?) {
            (true, None) => Ok(config),
            (true, Some(expected)) => {
                (config.voters, config.policy.max_voters) =
                    (expected.voters, expected.policy.max_voters);
                Ok(config)
            }
            (false, None) => Ok(config.voters(voters)),
            (false, Some(_)) => Err("TIEBEAM_VOTERS and TIEBEAM_EXPECT conflict; set one".into()),
        }
    }
}

fn expected_voters(text: &str) -> Result<ClusterConfig, &'static str> {
    let config = ClusterConfig::default().parse_expect(text)?;
    (config.voters != Voters::Expect(0))
        .then_some(config)
        .ok_or("expected a positive integer")
}

fn node_name(text: &str) -> Result<String, String> {
    let name = NodeName::parse(text).map_err(|error| error.to_string())?;
    Ok(name.as_str().to_owned())
}

fn address(text: &str) -> Result<(String, SocketAddr), String> {
    let (name, address) = text
        .rsplit_once('=')
        .ok_or("expected NAME@HOST=IP:PORT, such as name@host=127.0.0.1:9100")?;
    let expected = "expected IP:PORT, such as 127.0.0.1:9100 or [::1]:9100";
    let invalid = |_| format!("invalid address '{address}'; {expected}");
    Ok((node_name(name)?, address.parse().map_err(invalid)?))
}

#[cfg(feature = "http")]
fn http_address(text: &str) -> Result<SocketAddr, &'static str> {
    let expected = "expected IP:PORT, such as 127.0.0.1:9568, or 0.0.0.0:9568 for all interfaces";
    text.parse().map_err(|_| expected)
}

fn ip_address(text: &str) -> Result<IpAddr, &'static str> {
    let expected = "expected an IP address without a port, such as 127.0.0.1, 0.0.0.0 or ::";
    text.parse().map_err(|_| expected)
}

fn epmd(text: &str) -> Result<EpmdMode, &'static str> {
    match text {
        "auto" => Ok(EpmdMode::Auto),
        "client" => Ok(EpmdMode::Client),
        "serve" => Ok(EpmdMode::Serve),
        "lookup" => Ok(EpmdMode::LookUpOnly),
        "none" => Ok(EpmdMode::None),
        _ => Err("expected auto, client, serve, lookup or none"),
    }
}

fn profile(text: &str) -> Result<ClusterConfig, &'static str> {
    match text {
        "lan" => Ok(ClusterConfig::lan()),
        "fast" => Ok(ClusterConfig::fast()),
        "wan" => Ok(ClusterConfig::wan()),
        _ => Err("expected lan, fast or wan"),
    }
}

fn seconds_or_zero(text: &str) -> Result<Duration, &'static str> {
    match text.parse() {
        Ok(0.0_f64) => Ok(Duration::ZERO),
        _ => seconds(text).map_err(|_| "expected a positive number of seconds, or 0"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(variables: &[(&str, &str)]) -> Result<Settings, String> {
        let required = [("NAME", "billing@127.0.0.1"), ("COOKIE", "secret")];
        let pairs = required.iter().chain(variables);
        let pairs = pairs.map(|(name, value)| (format!("TIEBEAM_{name}"), value));
        Settings::read(&Variables::new(pairs))
    }

    #[test]
    fn variables_configure_the_node_and_the_cluster() {
        let settings = settings(&[
            ("JOIN", "app@127.0.0.1, billing@127.0.0.1"),
            ("COMMON_PORT", "9100"),
            ("LISTEN_PORT", "0"),
            ("HIDDEN", "Yes"),
            ("EXPECT", "3"),
            ("DRAIN_TIMEOUT", "0.5"),
            ("SHUTDOWN_GRACE_PERIOD", "25"),
        ])
        .unwrap();
        assert_eq!(settings.join, ["app@127.0.0.1", "billing@127.0.0.1"]);
        let node = settings.node;
        assert_eq!(node.common_port, Some(9100));
        assert_eq!((node.port, node.hidden), (0, true));
        let cluster = settings.cluster.unwrap();
        assert_eq!(cluster.voters, Voters::Expect(3));
        assert_eq!(cluster.shutdown_grace_period, Duration::from_secs(25));
        assert_eq!(settings.drain_timeout, Duration::from_millis(500));
    }

    #[test]
    fn down_node_timeout_sets_no_other_limit() {
        let settings = settings(&[("DOWN_NODE_TIMEOUT", "60")]).unwrap();
        let policy = settings.cluster.unwrap().policy;
        let expected = tiebeam_core::Duration::from_secs(60);
        assert_eq!(policy.down_node_timeout, Some(expected));
        assert_eq!(policy.bootstrap_timeout, None);
    }

    #[test]
    fn tiebeam_cluster_is_refused() {
        let id = |variables| settings(variables).map(|settings| settings.cluster.unwrap().cluster);
        assert_eq!(id(&[("CLUSTER_ID", "shop")]).unwrap(), "shop");
        assert!(
            id(&[("CLUSTER", "shop")])
                .unwrap_err()
                .contains("TIEBEAM_CLUSTER_ID")
        );
        assert!(id(&[("CLUSTER_ID", "shop"), ("CLUSTER", "other")]).is_err());
    }

    #[test]
    fn quotes_and_line_endings_are_dropped_except_from_the_cluster_id() {
        let settings = settings(&[
            ("NAME", "\"shop@127.0.0.1\"\r"),
            ("NO_VOTE", "true\r"),
            ("SESSION_TTL", " 8 "),
            ("LISTEN_PORT", "\"\""),
            ("CLUSTER_ID", "shop\r"),
        ])
        .unwrap();
        assert_eq!(
            (&*settings.node.name, settings.node.port),
            ("shop@127.0.0.1", 0)
        );
        let cluster = settings.cluster.unwrap();
        assert!(cluster.policy.declines_vote);
        let expected = ClusterConfig::lan().session(Duration::from_secs(8));
        assert_eq!(cluster.leadership.session, expected.leadership.session);
        assert_eq!(cluster.cluster, "shop\r");
    }

    #[test]
    fn paths_lists_and_text_are_trimmed() {
        let variables = [
            ("TLS_CA", "/tls/ca.pem"),
            ("TLS_CERT", "/tls/my cert.pem"),
            ("TLS_KEY", "/tls/key.pem"),
            ("CAPABILITY", "gpu, big disk"),
            ("VOTERS", "a@127.0.0.1,b@127.0.0.1"),
            ("METADATA", r#"{"version": "2"}"#),
            ("COOKIE_FILE", ""),
        ];
        let read = |form: &str| {
            let line = |(name, value)| (format!("TIEBEAM_{name}"), form.replace('%', value));
            let variables = Variables::new(variables.map(line));
            assert_eq!(variables.labels("CAPABILITY"), ["gpu", "big disk"]);
            assert_eq!(variables.path("COOKIE_FILE"), None);
            let cluster = variables.cluster().unwrap();
            let tls = variables.tls().unwrap();
            format!("{:?}", (tls, cluster.voters, cluster.metadata))
        };
        for form in ["\"%\"", "'%'\r", " % \n", "\u{feff}%"] {
            assert_eq!(read(form), read("%"));
        }
        for (list, items) in [("'a', 'b'", ["a", "b"]), ("verbatim:'a',b", ["'a'", "b"])] {
            let settings = settings(&[("CAPABILITY", list)]).unwrap();
            assert_eq!(settings.capabilities, items);
        }
    }

    #[test]
    fn cookie_keeps_its_quotes() {
        let settings = settings(&[("COOKIE", "'secret'")]).unwrap();
        assert_eq!(settings.node.cookie.as_str(), "'secret'");
    }

    #[test]
    #[cfg(feature = "discovery")]
    fn discover_accepts_its_alias() {
        let count = |variables| settings(variables).unwrap().discover.len();
        assert_eq!(count(&[("DISCOVERY", "dns:a,dns:b")]), 2);
        assert_eq!(
            count(&[("DISCOVERY", "dns:a,dns:b"), ("DISCOVER", "dns:c")]),
            1
        );
        assert_eq!(count(&[("DISCOVERY", "enabled")]), 0);
    }

    #[test]
    fn lists_accept_commas_and_whitespace() {
        let nodes = ["a@127.0.0.1", "b@127.0.0.1", "c@127.0.0.1"];
        for separator in [",", ", ", " ", "\n", ",\r\n\t"] {
            let list = nodes.join(separator) + separator;
            let addresses = nodes.map(|node| format!("{node}=127.0.0.1:1{separator}"));
            let settings = settings(&[
                ("JOIN", &list),
                ("VOTERS", &list),
                ("ADDRESS", &addresses.concat()),
                #[cfg(feature = "discovery")]
                ("DISCOVER", &format!("static:{list}epmd:a{separator}b")),
            ])
            .unwrap();
            assert_eq!(settings.join, nodes);
            let voters = Voters::Named(nodes.map(str::to_owned).to_vec());
            assert_eq!(settings.cluster.unwrap().voters, voters);
            assert_eq!(ClusterConfig::lan().voters([&list]).voters, voters);
            assert_eq!(settings.node.addresses.len(), 3);
            #[cfg(feature = "discovery")]
            assert_eq!(settings.discover.len(), 2);
        }
    }

    #[test]
    fn error_names_variable() {
        for (name, value) in [
            ("NAME", "billing"),
            ("JOIN", "a@127.0.0.1,b"),
            ("HIDDEN", "maybe"),
            ("SESSION_TTL", "3s"),
            ("DRAIN_TIMEOUT", "inf"),
            ("ADDRESS", "a@h=9100"),
            ("PROFILE", "slow"),
            ("DISCOVER", "somewhere"),
            ("HTTP", "8080"),
            ("TLS_CERT", "cert.pem"),
        ] {
            let error = settings(&[(name, value)]).err().unwrap();
            assert!(error.contains(&format!("TIEBEAM_{name}")), "{error}");
        }
    }

    #[test]
    fn address_parses_ipv4_and_ipv6() {
        for (text, name, port) in [
            ("b@127.0.0.1=127.0.0.1:9100", "b@127.0.0.1", 9100),
            ("b@::1=[::1]:1", "b@::1", 1),
            ("b@h=x=10.0.0.1:2", "b@h=x", 2),
        ] {
            let (parsed, address) = address(text).unwrap();
            assert_eq!((parsed.as_str(), address.port()), (name, port));
        }
        for text in [
            "b@h",
            "b@h=9100",
            "b@h=::1:9100:x",
            "b=127.0.0.1:1",
            "=127.0.0.1:1",
        ] {
            assert!(address(text).is_err(), "{text}");
        }
    }
}
