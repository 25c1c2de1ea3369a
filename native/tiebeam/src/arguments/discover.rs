//! The help text of `--discover`, whose values are a [`Spec`](tiebeam_node::discovery::Spec).

/// The text of `--help` for this option.
pub(crate) const HELP: &str = "\
Look for nodes and connect to those that are found; may be repeated. One that vanishes stays connected.

  static:N@H[,N@H..]    the nodes named
  epmd:HOST[,HOST..]    the nodes that epmd knows on these hosts; ?name=app* for some of them,
                        ?port=4369
  hosts[:FILE]          the same, on the hosts in FILE; if not given, .hosts.erlang here or in HOME
  dns:NAME              basename@address for the addresses of NAME, as libcluster's DNSPoll
  srv:NAME              basename@host for the targets of the SRV records of NAME
  k8s:SERVICE           the pods of a headless service; ?namespace=NS, ?domain=cluster.local,
                        ?names=address (app@10.0.0.5, the default), pod (app@10-0-0-5.NS.pod.DOMAIN)
                        or hostname (app@app-0.SERVICE.NS.svc.DOMAIN)
  k8s-api:SELECTOR      the pods that Kubernetes' API lists for these labels, such as app=my_app;
                        ?resource=endpoint-slices (the default), endpoints or pods, ?namespace=NS (default:
                        the service account's), ?names= and ?domain= as above, ?server=https://IP:PORT,
                        ?service-account=DIR
  gossip[:PORT]         whoever multicasts, libcluster's Gossip included; ?secret-file=FILE,
                        ?group=IP, ?interface=IP, ?ttl=N, ?broadcast=IP instead of multicast

dns, srv, k8s and k8s-api take ?basename=app (default: that of --name), and all but the last one
?nameserver=IP:PORT (default: those of the system). All but gossip take ?interval=SECONDS (default: 5) and, to disconnect nodes that
vanish, ?disconnect=true; several are joined by &.

Examples: --discover 'dns:app.internal?basename=app&interval=10'
          --discover 'gossip?secret-file=/run/secrets/gossip'";
