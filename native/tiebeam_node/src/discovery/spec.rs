//! Text syntax for discovery strategies, used on command lines and in environment variables.
//!
//! ```text
//! KIND[:WHERE][?KEY=VALUE[&KEY=VALUE]..]
//! ```

mod list;

use std::net::{Ipv4Addr, SocketAddr};
use std::str::FromStr;
use std::time::Duration;

use tiebeam_core::Setting;
use tiebeam_wire::handshake::NodeName;

use super::resolver::read_query;
use super::{
    Discovery, Dns, EpmdHosts, ErlangHosts, GOSSIP_PORT, Gossip, Kubernetes, NodeList, PodNames,
    Resolver, Search, Srv,
};
#[cfg(feature = "kubernetes-no-provider")]
use super::{KubernetesApi, KubernetesResource};
use crate::node::Node;
use crate::util::list::split_list;
use crate::util::log::warn;
use crate::util::time::milliseconds_warning;

/// A discovery strategy in the syntax of `tiebeam node --discover`, such as
/// `dns:app.internal?basename=app`. Create it with [`str::parse`].
#[derive(Clone, Debug)]
pub struct Spec {
    kind: Kind,
    interval: Option<Duration>,
    disconnect: bool,
}

#[derive(Clone, Debug)]
enum Kind {
    Static(NodeList),
    Epmd(EpmdHosts),
    Hosts(ErlangHosts),
    Dns(Dns),
    Srv(Srv),
    Kubernetes(Kubernetes),
    #[cfg(feature = "kubernetes-no-provider")]
    KubernetesApi(KubernetesApi),
    Gossip(GossipSettings),
}

#[derive(Clone, Debug)]
struct GossipSettings {
    port: u16,
    /// Contents of the secret file.
    secret: Option<Secret>,
    group: Option<Ipv4Addr>,
    interface: Option<Ipv4Addr>,
    ttl: Option<u32>,
    broadcast: Option<Ipv4Addr>,
}

#[derive(Clone)]
struct Secret(String);

/// Hides the secret.
impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret(..)")
    }
}

impl Spec {
    /// Parses any number of specs, separated by commas or whitespace, as in `TIEBEAM_DISCOVER`.
    ///
    /// # Errors
    ///
    /// Returns the reason why the first invalid spec was rejected.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, String> {
        list::split(Setting::trim(text))
            .iter()
            .map(|spec| spec.parse())
            .collect()
    }

    /// Starts discovery, which runs until the node stops.
    pub fn start(self, node: &Node) {
        match self.kind.clone() {
            Kind::Static(nodes) => self.run(node, nodes),
            Kind::Epmd(hosts) => self.run(node, hosts),
            Kind::Hosts(hosts) => self.run(node, hosts),
            Kind::Dns(dns) => self.run(node, dns),
            Kind::Srv(srv) => self.run(node, srv),
            Kind::Kubernetes(service) => self.run(node, service),
            #[cfg(feature = "kubernetes-no-provider")]
            Kind::KubernetesApi(api) => self.run(node, api),
            Kind::Gossip(settings) => self.run(node, settings.gossip()),
        }
    }

    fn run<D: Discovery>(&self, node: &Node, discovery: D) {
        let mut search = Search::new(discovery).disconnect_vanished(self.disconnect);
        if let Some(interval) = self.interval {
            if let Some(warning) = milliseconds_warning(interval.as_secs()) {
                warn!("the discovery interval {warning}");
            }
            search = search.interval(interval);
        }
        node.discover(search).detach();
    }
}

impl GossipSettings {
    fn gossip(self) -> Gossip {
        let mut gossip = Gossip::new().port(self.port);
        if let Some(Secret(secret)) = self.secret {
            gossip = gossip.secret(secret);
        }
        if let Some(group) = self.group {
            gossip = gossip.multicast(group);
        }
        if let Some(interface) = self.interface {
            gossip = gossip.interface(interface);
        }
        if let Some(ttl) = self.ttl {
            gossip = gossip.ttl(ttl);
        }
        if let Some(address) = self.broadcast {
            gossip = gossip.broadcast(address);
        }
        gossip
    }
}

impl FromStr for Spec {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (subject, options) = text.split_once('?').unwrap_or((text, ""));
        let (kind, target) = match subject.split_once(':') {
            Some((kind, target)) => (kind, Some(target)),
            None => (subject, None),
        };
        let mut options = Options::parse(options)?;
        let require_target = |description: &str| match target {
            Some(target) if split_list(target).next().is_some() => Ok(target),
            _ => Err(format!(
                "missing target; expected a value such as {kind}:{description}"
            )),
        };
        let kind = match kind {
            "static" => {
                let nodes = NodeList::new([require_target("app@host,app@other")?]);
                nodes.check().map_err(|error| error.to_string())?;
                Kind::Static(nodes)
            }
            "epmd" => {
                let mut hosts = EpmdHosts::new([require_target("host,other")?]);
                if let Some(pattern) = options.take("name") {
                    hosts = hosts.matching(pattern);
                }
                if let Some(port) = options.parsed("port", "a port")? {
                    hosts = hosts.port(port);
                }
                Kind::Epmd(hosts)
            }
            "hosts" => {
                let mut hosts = ErlangHosts::new();
                if let Some(path) = target.filter(|path| !path.is_empty()) {
                    hosts = hosts.file(path);
                }
                if let Some(pattern) = options.take("name") {
                    hosts = hosts.matching(pattern);
                }
                if let Some(port) = options.parsed("port", "a port")? {
                    hosts = hosts.port(port);
                }
                Kind::Hosts(hosts)
            }
            "dns" => {
                let mut dns = Dns::new(read_query(require_target("app.internal")?)?);
                if let Some(basename) = options.basename()? {
                    dns = dns.basename(basename);
                }
                Kind::Dns(dns.resolver(options.resolver()?))
            }
            "srv" => {
                let mut srv = Srv::new(read_query(require_target("_app._tcp.example.org")?)?);
                if let Some(basename) = options.basename()? {
                    srv = srv.basename(basename);
                }
                Kind::Srv(srv.resolver(options.resolver()?))
            }
            "k8s" => Kind::Kubernetes(kubernetes(require_target("app-headless")?, &mut options)?),
            #[cfg(not(feature = "kubernetes-no-provider"))]
            "k8s-api" => {
                return Err("k8s-api requires the feature `kubernetes` of tiebeam_node".to_owned());
            }
            #[cfg(feature = "kubernetes-no-provider")]
            "k8s-api" => {
                Kind::KubernetesApi(kubernetes_api(require_target("app=my_app")?, &mut options)?)
            }
            "gossip" => Kind::Gossip(gossip(target, &mut options)?),
            _ => {
                return Err(format!(
                    "unknown discovery strategy '{kind}'; use static, epmd, hosts, dns, srv, k8s, \
                     k8s-api or gossip"
                ));
            }
        };
        let (mut interval, mut disconnect) = (None, None);
        // Gossip has its own timing and never reports vanished nodes, so it accepts neither option.
        if !matches!(kind, Kind::Gossip(_)) {
            interval = options.parsed::<u32>("interval", "a number of seconds")?;
            disconnect = options.parsed("disconnect", "true or false")?;
        }
        options.check_consumed()?;
        Ok(Self {
            kind,
            interval: interval.map(|seconds| Duration::from_secs(seconds.into())),
            disconnect: disconnect.unwrap_or(false),
        })
    }
}

fn kubernetes(service: &str, options: &mut Options<'_>) -> Result<Kubernetes, String> {
    let mut kubernetes = Kubernetes::new(service);
    let namespace = options.take("namespace");
    if let Some(namespace) = namespace {
        kubernetes = kubernetes.namespace(namespace);
    }
    if let Some(domain) = options.take("domain") {
        kubernetes = kubernetes.domain(domain);
    }
    let names = options.pod_names()?;
    if names == PodNames::Pod && namespace.is_none() {
        return Err("names=pod requires a namespace; add namespace=NS".to_owned());
    }
    if let Some(basename) = options.basename()? {
        kubernetes = kubernetes.basename(basename);
    }
    Ok(kubernetes.names(names).resolver(options.resolver()?))
}

#[cfg(feature = "kubernetes-no-provider")]
fn kubernetes_api(selector: &str, options: &mut Options<'_>) -> Result<KubernetesApi, String> {
    let mut api = KubernetesApi::new(selector).names(options.pod_names()?);
    if let Some(resource) = options.take("resource") {
        api = api.resource(match resource {
            "endpoint-slices" => KubernetesResource::EndpointSlices,
            "endpoints" => KubernetesResource::Endpoints,
            "pods" => KubernetesResource::Pods,
            other => {
                return Err(format!(
                    "invalid resource={other}; use endpoint-slices, endpoints or pods"
                ));
            }
        });
    }
    if let Some(namespace) = options.take("namespace") {
        api = api.namespace(namespace);
    }
    if let Some(domain) = options.take("domain") {
        api = api.domain(domain);
    }
    if let Some(basename) = options.basename()? {
        api = api.basename(basename);
    }
    if let Some(server) = options.take("server") {
        if !server.starts_with("https://") {
            return Err(format!("invalid server={server}; use https://IP:PORT"));
        }
        api = api.server(server);
    }
    if let Some(directory) = options.take("service-account") {
        api = api.service_account(directory);
    }
    Ok(api)
}

fn gossip(port: Option<&str>, options: &mut Options<'_>) -> Result<GossipSettings, String> {
    let port = match port {
        None => GOSSIP_PORT,
        Some(port) => port
            .parse()
            .map_err(|_| format!("invalid port '{port}'; use gossip or gossip:{GOSSIP_PORT}"))?,
    };
    let address = "an IPv4 address";
    let group: Option<Ipv4Addr> = options.parsed("group", address)?;
    if let Some(group) = group.filter(|group| !group.is_multicast()) {
        return Err(format!(
            "invalid group={group}; use a multicast address, 224.0.0.0 to 239.255.255.255"
        ));
    }
    let broadcast = options.parsed("broadcast", address)?;
    if group.is_some() && broadcast.is_some() {
        return Err("group and broadcast are mutually exclusive".to_owned());
    }
    Ok(GossipSettings {
        port,
        secret: options.take("secret-file").map(secret).transpose()?,
        group,
        interface: options.parsed("interface", address)?,
        ttl: options
            .parsed::<u8>("ttl", "a number up to 255")?
            .map(u32::from),
        broadcast,
    })
}

/// Reads a secret file, stripping the whitespace and byte-order mark that editors add.
fn secret(path: &str) -> Result<Secret, String> {
    let text = std::fs::read_to_string(path)
        .map_err(|error| format!("failed to read the secret file {path} as UTF-8: {error}"))?;
    match text.trim_start_matches('\u{feff}').trim() {
        "" => Err(format!("the secret file {path} is empty")),
        secret => Ok(Secret(secret.to_owned())),
    }
}

/// The query string options not yet consumed.
struct Options<'a>(Vec<(&'a str, &'a str)>);

impl<'a> Options<'a> {
    fn parse(text: &'a str) -> Result<Self, String> {
        let pairs = text.split('&').filter(|pair| !pair.is_empty());
        let pairs = pairs.map(|pair| {
            let pair = pair.split_once('=');
            pair.ok_or_else(|| format!("invalid options '?{text}'; use ?key=value&key=value"))
        });
        Ok(Self(pairs.collect::<Result<_, _>>()?))
    }

    fn take(&mut self, key: &str) -> Option<&'a str> {
        let at = self.0.iter().position(|(name, _)| *name == key)?;
        Some(self.0.remove(at).1)
    }

    fn parsed<T: FromStr>(&mut self, key: &str, description: &str) -> Result<Option<T>, String> {
        self.take(key)
            .map(|value| {
                value
                    .parse()
                    .map_err(|_| format!("{key}={value} is not {description}"))
            })
            .transpose()
    }

    fn basename(&mut self) -> Result<Option<&'a str>, String> {
        let basename = self.take("basename");
        if let Some(basename) = basename {
            let example = basename
                .strip_suffix('*')
                .map_or(basename.into(), |prefix| format!("{prefix}0"));
            NodeName::parse(format!("{example}@host")).map_err(|error| error.to_string())?;
        }
        Ok(basename)
    }

    fn pod_names(&mut self) -> Result<PodNames, String> {
        match self.take("names") {
            None | Some("address") => Ok(PodNames::Address),
            Some("pod") => Ok(PodNames::Pod),
            Some("hostname") => Ok(PodNames::Hostname),
            Some(other) => Err(format!(
                "invalid names={other}; use address, pod or hostname"
            )),
        }
    }

    fn resolver(&mut self) -> Result<Resolver, String> {
        let server: Option<SocketAddr> =
            self.parsed("nameserver", "an address such as 127.0.0.1:53")?;
        Ok(server.map_or_else(Resolver::default, |server| Resolver::name_servers([server])))
    }

    fn check_consumed(&self) -> Result<(), String> {
        match self.0.first() {
            None => Ok(()),
            Some((key, _)) => Err(format!(
                "unknown or duplicate option '{key}'; see tiebeam node --help"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(feature = "kubernetes-no-provider")]
    #[test]
    fn all_strategies_parse() {
        for text in [
            "static:a@h,b@h",
            "epmd:h1,h2",
            "epmd:h1?name=app*&port=4400&interval=3",
            "dns:app.internal",
            "dns:app.internal?basename=app&interval=10&disconnect=true&nameserver=127.0.0.1:5353",
            "srv:_app._tcp.example.org?nameserver=[::1]:53",
            "k8s:app-headless",
            "k8s:app-headless?namespace=prod&names=pod&domain=k.example&basename=app",
            "k8s:app?names=hostname",
            "hosts",
            "hosts:/etc/my_app/hosts?name=app*&port=4400&interval=3",
            "k8s-api:app=my_app",
            "k8s-api:app=a,tier=b?resource=endpoint-slices&namespace=prod&names=pod&domain=k.example&basename=app",
            "k8s-api:app?resource=pods&server=https://10.96.0.1:443&service-account=/tmp/account&disconnect=true",
            "gossip",
            "gossip:4000?group=230.1.1.251&interface=127.0.0.1&ttl=2",
            "gossip?broadcast=255.255.255.255",
        ] {
            let discover: Result<Spec, _> = text.parse();
            assert!(discover.is_ok(), "{text}: {discover:?}");
        }
        let discover: Spec = "dns:app?interval=10&disconnect=true".parse().unwrap();
        assert_eq!(discover.interval, Some(Duration::from_secs(10)));
        assert!(discover.disconnect);
    }

    #[cfg(feature = "kubernetes-no-provider")]
    #[test]
    fn invalid_spec_error_has_hint() {
        for (text, expected) in [
            ("", "static, epmd, hosts, dns, srv, k8s, k8s-api or gossip"),
            ("mdns:app", "unknown discovery strategy 'mdns'"),
            ("dns", "dns:app.internal"),
            ("dns:", "dns:app.internal"),
            ("static:a", "\"a\""),
            ("static:a@h:4369", "without a port"),
            ("dns:app:53", "not a DNS name"),
            ("dns:app?basename=a b", "'a b@host'"),
            ("dns:app?colour=red", "'colour'"),
            ("dns:app?interval=1&interval=2", "duplicate option"),
            ("dns:app?interval", "key=value"),
            ("dns:app?interval=soon", "a number of seconds"),
            ("dns:app?nameserver=ns", "127.0.0.1:53"),
            ("k8s:app?names=pod", "namespace=NS"),
            ("k8s:app?names=colour", "address, pod or hostname"),
            ("k8s-api", "k8s-api:app=my_app"),
            (
                "k8s-api:a?resource=nodes",
                "endpoint-slices, endpoints or pods",
            ),
            ("k8s-api:a?server=http://10.96.0.1", "https://IP:PORT"),
            ("k8s-api:a?nameserver=127.0.0.1:53", "'nameserver'"),
            ("gossip:port", "gossip:45892"),
            ("gossip?interval=3", "'interval'"),
            ("gossip?group=10.0.0.1", "multicast"),
            (
                "gossip?group=230.1.1.1&broadcast=10.0.0.255",
                "mutually exclusive",
            ),
            (
                "gossip?secret-file=/nonexistent/secret",
                "/nonexistent/secret",
            ),
        ] {
            let error = text.parse::<Spec>().unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn secret_file_is_read_and_redacted() {
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        let spec = format!("gossip?secret-file={}", path.display());
        // Variants produced by different editors and platforms.
        for saved in [
            "somepassword",
            "somepassword\n",
            "somepassword \t\r\n\n",
            "\u{feff}somepassword\r\n",
        ] {
            std::fs::write(&path, saved).unwrap();
            let discover: Spec = spec.parse().unwrap();
            match &discover.kind {
                Kind::Gossip(settings) => {
                    assert_eq!(settings.secret.as_ref().unwrap().0, "somepassword")
                }
                kind => panic!("{kind:?}"),
            }
            assert!(!format!("{discover:?}").contains("somepassword"));
        }
        for (invalid, cause) in [(&b" \n"[..], "is empty"), (b"\xff\xfes\0", "UTF-8")] {
            std::fs::write(&path, invalid).unwrap();
            let error = spec.parse::<Spec>().unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
    }
}
