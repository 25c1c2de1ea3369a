//! The settings of an application, and the startup steps that services share with it.

use std::ffi::OsString;
#[cfg(feature = "http")]
use std::net::SocketAddr;
use std::time::Duration;

use tiebeam_wire::handshake::NodeName;

use super::error::{ApplicationError, SettingsError};
use super::variables::Variables;
use crate::cluster::membership::{Announcement, ClusterConfig, ClusterError, ClusterHandle};
#[cfg(feature = "discovery")]
use crate::discovery::Spec;
#[cfg(feature = "http")]
use crate::http::Server;
use crate::node::Node;
use crate::setup::{Config, ConnectError};
#[cfg(feature = "http")]
use crate::util::log::info;

/// The settings of an [`Application`](super::Application). Read them from the
/// [variables](crate::guide::configuration), and then change what has no variable.
///
/// ```no_run
/// # async fn start() -> Result<(), Box<dyn std::error::Error>> {
/// use tiebeam_node::application::{Application, Settings};
///
/// let mut settings = Settings::from_env()?;
/// settings.node.limits.mailbox = 10_000;
/// settings.cluster = settings.cluster.map(|cluster| cluster.metadata("v2"));
/// let app = Application::start(settings).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Settings {
    /// The node's name, cookie, ports and TLS.
    pub node: Config,
    /// The cluster's settings, or `None` with `TIEBEAM_NO_CLUSTER`.
    pub cluster: Option<ClusterConfig>,
    /// Nodes to stay connected to. They are also seed nodes of the cluster.
    pub join: Vec<String>,
    /// Discovery strategies. Requires the feature `discovery`.
    #[cfg(feature = "discovery")]
    pub discover: Vec<Spec>,
    /// Address of the [HTTP endpoints](crate::guide::monitoring). Requires the feature `http`.
    #[cfg(feature = "http")]
    pub http: Option<SocketAddr>,
    /// Additional host names for the status page. Requires the feature `http`.
    #[cfg(feature = "http")]
    pub http_hosts: Vec<String>,
    /// Whether the status page is served beyond loopback. Requires the feature `http`.
    #[cfg(feature = "http")]
    pub http_remote_status: bool,
    /// [Capabilities](crate::Capabilities) to announce.
    pub capabilities: Vec<String>,
    /// Maximum wait at shutdown for running calls to servers and exported functions: see
    /// [`Node::drain`](crate::Node::drain). Defaults to ten seconds. Zero skips the drain.
    /// On a member of a cluster, the wait also ends in time for the rest of its grace period.
    pub drain_timeout: Duration,
    /// Whether the application counts as starting until it passes `false` to
    /// [`Node::set_starting`]. Defaults to `false`.
    pub starting: bool,
}

impl Settings {
    /// Reads the `TIEBEAM_*` variables of this process. Only `TIEBEAM_NAME` is required.
    ///
    /// Logs a warning for each likely mistake, such as an unknown variable, so install the log
    /// subscriber first.
    pub fn from_env() -> Result<Self, SettingsError> {
        Self::from_variables(std::env::vars_os())
    }

    /// Reads these variables instead of the environment. An empty one is skipped, and otherwise a
    /// later one overrides an earlier one, so defaults can come first.
    ///
    /// ```
    /// use tiebeam_node::application::Settings;
    ///
    /// let defaults = [("TIEBEAM_NAME", "shop@127.0.0.1"), ("TIEBEAM_COOKIE", "development")];
    /// let defaults = defaults.map(|(name, value)| (name.into(), value.into()));
    /// let settings = Settings::from_variables(defaults.into_iter().chain(std::env::vars_os()))?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn from_variables(
        variables: impl IntoIterator<Item = (impl Into<OsString>, impl Into<OsString>)>,
    ) -> Result<Self, SettingsError> {
        let variables = Variables::new(variables);
        variables.log_warnings();
        Self::read(&variables).map_err(SettingsError)
    }

    /// Reads the CLI's options, given as variables. The CLI puts its flags' names into the warnings.
    ///
    /// The CLI parses `TIEBEAM_DISCOVER` itself, so the result lacks those strategies.
    #[doc(hidden)]
    pub fn from_options(options: Vec<(String, OsString)>) -> (Result<Self, String>, Vec<String>) {
        let warnings = Variables::new(options.clone()).value_warnings();
        // A secret file may be a pipe, which can be read only once. The empty list counts as set.
        let skip_parsed = |(name, value): (String, OsString)| match name.as_str() {
            "TIEBEAM_DISCOVER" => (name, ",".into()),
            _ => (name, value),
        };
        let variables = Variables::new(options.into_iter().map(skip_parsed));
        (Self::read(&variables), warnings)
    }

    /// Refuses a mix of short and long names, which could never connect.
    pub(super) fn check_names(&self) -> Result<(), SettingsError> {
        let parse = |name| NodeName::parse(name).map_err(|error| SettingsError(error.to_string()));
        let own = parse(&self.node.name)?;
        for peer in &self.join {
            let peer = parse(peer)?;
            if peer.form() != own.form() {
                let error = ConnectError::NameForm { peer, own };
                return Err(SettingsError(error.to_string()));
            }
        }
        Ok(())
    }

    /// Connects the node to its peers, and starts the cluster on it.
    pub(crate) async fn connect(&self, node: &Node) -> Result<Option<ClusterHandle>, ClusterError> {
        // The cluster waits for running discovery before it bootstraps a Raft group.
        #[cfg(feature = "discovery")]
        for spec in &self.discover {
            spec.clone().start(node);
        }
        // All nodes may share one list.
        let mut peers = self.join.clone();
        peers.retain(|peer| peer != node.name().as_str());
        let cluster = match self.cluster.clone() {
            Some(mut config) => {
                config.join.extend_from_slice(&self.join);
                Some(node.cluster(config).await?)
            }
            None => None,
        };
        node.keep_connected(peers);
        Ok(cluster)
    }

    #[cfg(feature = "http")]
    pub(crate) async fn bind_http(&self) -> Result<Option<Server>, ApplicationError> {
        let Some(address) = self.http else {
            return Ok(None);
        };
        let server = Server::bind(address).await;
        let server = server.map_err(ApplicationError::Http)?;
        info!("serving http://{}/", server.address());
        let server = server.allow_hosts(&self.http_hosts);
        Ok(Some(server.allow_remote_status(self.http_remote_status)))
    }

    pub(crate) async fn announce(
        &self,
        cluster: Option<&ClusterHandle>,
    ) -> Result<Option<Announcement>, ApplicationError> {
        let Some(cluster) = cluster.filter(|_| !self.capabilities.is_empty()) else {
            return Ok(None);
        };
        let capabilities = self.capabilities.clone();
        let announced = cluster.capabilities().announce(capabilities).await;
        announced.map(Some).map_err(ApplicationError::Capabilities)
    }
}
