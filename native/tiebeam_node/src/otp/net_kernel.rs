//! `net_kernel`: replies to pings.

use tiebeam_wire::Term;

use crate::node::Node;
use crate::node::process::Signal;
use crate::otp::notsup;

pub(super) fn start(node: &Node) {
    let Ok(process) = node.spawn("net_kernel") else {
        return;
    };
    node.serve(process, |mut process| async move {
        while let Some(signal) = process.recv().await {
            // Other messages, such as `{Pid, {is_pending, Node}}`, are for the VM's own handshakes.
            if let Signal::Call(call) = signal {
                let reply = handle_request(process.node(), call.request());
                // If the reply fails, the connection is about to close anyway.
                let _ = call.reply_term(reply);
            }
        }
        Ok(())
    });
}

fn handle_request(node: &Node, request: &Term) -> Term {
    match request {
        Term::Tuple(request) => match request
            .first()
            .and_then(Term::as_atom)
            .map(|atom| atom.as_str())
        {
            Some("is_auth") => Term::atom("yes"),
            // These calls are the fallback for nodes without SPAWN_REQUEST. This node supports it,
            // so it refuses them.
            Some("spawn" | "spawn_link" | "spawn_opt") => {
                let reason = Term::tuple([Term::atom("notsup"), Term::list([])]);
                Term::tuple([Term::atom("EXIT"), reason])
            }
            _ => notsup(),
        },
        Term::Atom(request) => match request.as_str() {
            "longnames" => {
                let long = node
                    .name()
                    .as_str()
                    .split_once('@')
                    .is_some_and(|(_, host)| host.contains('.'));
                Term::from(long)
            }
            "nodename" => Term::from(node.name().clone()),
            _ => notsup(),
        },
        _ => notsup(),
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};
    use std::time::Duration;

    use tiebeam_wire::control::Control;
    use tiebeam_wire::flags::Flags;
    use tiebeam_wire::{Atom, Pid, Term};

    use crate::epmd::EpmdMode;
    use crate::node::Node;
    use crate::node::connection::{Connection, ConnectionConfig};
    use crate::setup::{Config, Cookie};
    use crate::transport::ConnectionId;

    /// `net_adm:ping/1` waits without a timeout.
    #[tokio::test]
    async fn ping_succeeds_on_busy_connection() {
        let config = Config::new("a@127.0.0.1", Cookie::new("secret"))
            .listen(IpAddr::V4(Ipv4Addr::LOCALHOST))
            .epmd(EpmdMode::None, 0);
        let node = Node::start(config).await.unwrap();
        let caller = Pid {
            node: Atom::of("b@127.0.0.1"),
            id: 1,
            serial: 0,
            creation: 1,
        };
        let (id, peer, flags) = (ConnectionId(1), caller.node.clone(), Flags::OFFERED);
        let limits = ConnectionConfig {
            send_buffer: 0,
            send_queue: 1_000,
        };
        // This connection is never run, so everything sent stays in its queue.
        let connection = Connection::new(id, peer, caller.creation, false, true, flags, &limits);
        node.router().node_up(&connection);
        while node.send(&caller, Term::atom("message")).is_ok() {}
        let queued = connection.queued();

        let from = [Term::from(&caller), Term::from(&node.make_reference())];
        let request = [Term::atom("is_auth"), Term::from(caller.node.clone())];
        let call = [
            Term::atom("$gen_call"),
            Term::tuple(from),
            Term::tuple(request),
        ];
        let name = Atom::of("net_kernel");
        let control = Control::RegSend { from: caller, name };
        node.router()
            .incoming(&connection, control, Some(Term::tuple(call)))
            .unwrap();
        let replied = async {
            while connection.queued() == queued {
                tokio::task::yield_now().await;
            }
        };
        let replied = tokio::time::timeout(Duration::from_secs(10), replied).await;
        assert!(replied.is_ok() && !connection.is_closing());
    }
}
