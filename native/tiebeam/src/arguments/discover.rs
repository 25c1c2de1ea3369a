//! Parser and help text for `--discover`.

use std::str::FromStr;

use tiebeam_node::discovery::Spec;

/// One `--discover` value: a list of specs.
#[derive(Clone, Debug)]
pub(crate) struct Specs(pub(crate) Vec<Spec>);

impl FromStr for Specs {
    type Err = <Spec as FromStr>::Err;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Spec::parse_list(text).map(Self)
    }
}

/// Long help for this option.
pub(crate) const HELP: &str = "\
Discover nodes and connect to them. A node that is no longer listed stays connected.

  static:N@H[,N@H..]    the listed nodes
  epmd:HOST[,HOST..]    nodes registered with epmd on these hosts; ?name=app* to filter, ?port=4369
  hosts[:FILE]          the same for the hosts in FILE (default: .hosts.erlang, here or in HOME)
  dns:NAME              basename@address for each address of NAME, like libcluster's DNSPoll
  srv:NAME              basename@host for each SRV target of NAME
  k8s:SERVICE           pods of a headless service; ?namespace=NS, ?domain=cluster.local,
                        ?names=address (app@10.0.0.5, the default), pod (app@10-0-0-5.NS.pod.DOMAIN)
                        or hostname (app@app-0.SERVICE.NS.svc.DOMAIN)
  k8s-api:SELECTOR      pods from the Kubernetes API, by a label selector such as app=my_app;
                        ?resource=endpoint-slices (the default), endpoints or pods,
                        ?namespace=NS (default: the service account's), ?names= and ?domain= as
                        above, ?server=https://IP:PORT, ?service-account=DIR
  gossip[:PORT]         multicast, compatible with libcluster's Gossip; ?secret-file=FILE,
                        ?group=IP, ?interface=IP, ?ttl=N, ?broadcast=IP instead of multicast

dns, srv, k8s and k8s-api accept ?basename=app (default: from --name). dns, srv and k8s accept
?nameserver=IP:PORT (default: the system resolvers). All except gossip accept ?interval=SECONDS
(default: 5), and ?disconnect=true to disconnect nodes that are no longer listed. Separate options
with &.

Examples: --discover 'dns:app.internal?basename=app&interval=10'
          --discover dns:app.internal,static:rust@10.0.0.5
          --discover 'gossip?secret-file=/run/secrets/gossip'";
