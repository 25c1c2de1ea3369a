//! Node startup.

use std::sync::{Arc, OnceLock};

use tiebeam_wire::Atom;
use tiebeam_wire::handshake::NameError;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::node::background::BackgroundTasks;
use crate::node::extensions::Extensions;
use crate::node::hub::{NodeHub, Running};
use crate::node::origin::Origin;
use crate::node::router::Router;
use crate::node::runtime::Runtime;
use crate::node::{Inner, Node};
use crate::otp;
use crate::otp::global;
use crate::setup::Config;
use crate::transport::{DialReason, StartError, Transport};
use crate::util::log::{debug, info};

impl Node {
    pub(super) async fn start_in(
        runtime: Arc<Runtime>,
        config: Config,
    ) -> Result<Self, StartError> {
        let listening = Transport::start(config.transport()?).await?;
        // The transport has already validated the name length.
        let name = Atom::new(&config.name).map_err(|_| {
            StartError::Name(NameError::TooLong {
                length: config.name.len(),
            })
        })?;
        let router = Router::new(
            name,
            listening.creation(),
            config.hidden,
            config.limits.clone(),
            rand::random(),
        );
        let inner = Arc::new(Inner {
            begin: Instant::now(),
            router,
            runtime,
            global: OnceLock::new(),
            transport: OnceLock::new(),
            running: Running::default(),
            background: BackgroundTasks::default(),
            stopped: watch::Sender::new(false),
            pg: otp::pg::Scopes::default(),
            extensions: Extensions::default(),
        });
        let node = Self(inner, Origin::default());
        node.install();
        otp::start(&node);
        let _ = node.0.global.set(global::start(&node, (&config).into()));
        let hub = NodeHub::new(node.downgrade(), &config);
        // Connections come up from here on.
        let transport = listening.open(Arc::new(hub));
        let _ = node.0.transport.set(transport);
        info!(node = %node.name(), port = node.port(), creation = node.creation(), "the node is up");
        Ok(node)
    }

    /// Installs the router's callbacks.
    fn install(&self) {
        let weak = Arc::downgrade(&self.0);
        self.router().set_dial(Box::new(move |peer| {
            let Some(inner) = weak.upgrade() else { return };
            let node = Self(inner, Origin::default());
            let runtime = Arc::clone(node.runtime());
            runtime.set_networked();
            runtime.serve(async move {
                if let Err(error) = node
                    .transport()
                    .connect(peer.as_str(), DialReason::Requested)
                    .await
                {
                    debug!(%peer, "failed to connect: {error}");
                    node.router().connect_failed(&peer);
                }
            });
        }));
        let weak = Arc::downgrade(&self.0);
        self.router().set_starter(Box::new(move |spawned| {
            if let Some(inner) = weak.upgrade() {
                Self(inner, Origin::default()).start_function(spawned);
            }
        }));
    }
}
