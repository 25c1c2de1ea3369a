//! Discovers pods by label selector through the Kubernetes API, like libcluster's
//! `Cluster.Strategy.Kubernetes`.
//!
//! Source: the *Kubernetes API* reference (`v1` endpoints and pods, `discovery.k8s.io/v1` endpoint
//! slices); *Accessing the Kubernetes API from a Pod* for the environment variables and service
//! account files.

mod client;
mod json;

use std::path::{Path, PathBuf};

use hyper::Uri;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::{Discovery, DiscoveryError, Found, PodNames, kubernetes};
use crate::node::Node;
use json::Json;

/// Mount point of a pod's service account files.
const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// The characters that a URL component must escape (RFC 3986, section 2.3).
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// The Kubernetes resource to list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KubernetesResource {
    /// The endpoints of matching services, limited to 1,000 pods. Deprecated since Kubernetes 1.33.
    Endpoints,
    /// The endpoint slices of matching services.
    #[default]
    EndpointSlices,
    /// The matching pods that have not terminated.
    Pods,
}

/// Discovers the nodes in the pods selected by a label selector, whether or not they are ready.
///
/// The pod's service account needs permission to `list` the resource in the namespace, as in
/// `examples/recipes/kubernetes`. If you can create a headless service,
/// [`Kubernetes`](super::Kubernetes) needs no permissions.
#[derive(Clone, Debug)]
#[must_use]
pub struct KubernetesApi {
    selector: String,
    namespace: Option<String>,
    resource: Option<KubernetesResource>,
    names: PodNames,
    domain: String,
    basename: Option<String>,
    server: Option<String>,
    service_account: PathBuf,
}

impl KubernetesApi {
    /// Finds pods by this label selector, such as `app=my_app,tier in (web,worker)`, in the service
    /// account's namespace.
    pub fn new(selector: impl Into<String>) -> Self {
        Self {
            selector: selector.into(),
            namespace: None,
            resource: None,
            names: PodNames::default(),
            domain: "cluster.local".to_owned(),
            basename: None,
            server: None,
            service_account: SERVICE_ACCOUNT.into(),
        }
    }

    /// Sets the namespace to search.
    pub fn namespace(mut self, namespace: impl Into<String>) -> Self {
        self.namespace = Some(namespace.into());
        self
    }

    /// Sets the resource to list. Defaults to [`KubernetesResource::EndpointSlices`], falling back
    /// to [`KubernetesResource::Endpoints`] if slices are forbidden or unsupported.
    pub fn resource(mut self, resource: KubernetesResource) -> Self {
        self.resource = Some(resource);
        self
    }

    /// Sets the node name format. Defaults to [`PodNames::Address`]. [`PodNames::Hostname`] finds
    /// only pods with a host name, such as those of a `StatefulSet`.
    pub fn names(mut self, names: PodNames) -> Self {
        self.names = names;
        self
    }

    /// Sets the cluster domain. Defaults to `cluster.local`.
    pub fn domain(mut self, domain: impl Into<String>) -> Self {
        self.domain = domain.into();
        self
    }

    /// Sets the part of node names before the `@`. Defaults to that of the local node.
    pub fn basename(mut self, basename: impl Into<String>) -> Self {
        self.basename = Some(basename.into());
        self
    }

    /// Sets the API server URL, such as `https://10.96.0.1:443`, optionally with a path. TLS is
    /// required. Defaults to `KUBERNETES_SERVICE_HOST` and `KUBERNETES_SERVICE_PORT`, which are set
    /// in every pod.
    pub fn server(mut self, server: impl Into<String>) -> Self {
        self.server = Some(server.into());
        self
    }

    /// Sets the directory containing `token`, `ca.crt` and `namespace`. They are reread on every
    /// lookup, because tokens expire. Defaults to the standard mount point in a pod.
    pub fn service_account(mut self, directory: impl Into<PathBuf>) -> Self {
        self.service_account = directory.into();
        self
    }

    /// Returns the API server URL.
    fn address(&self) -> Result<Uri, DiscoveryError> {
        let server = match &self.server {
            Some(server) => server.clone(),
            None => {
                let host = std::env::var("KUBERNETES_SERVICE_HOST").map_err(
                    |_| "KUBERNETES_SERVICE_HOST is not set; specify the API server URL",
                )?;
                let port = std::env::var("KUBERNETES_SERVICE_PORT").unwrap_or("443".to_owned());
                match host.contains(':') {
                    true => format!("https://[{host}]:{port}"),
                    false => format!("https://{host}:{port}"),
                }
            }
        };
        let server: Uri = server
            .parse()
            .map_err(|error| format!("invalid API server URL '{server}': {error}"))?;
        match server.scheme_str() {
            Some("https") => Ok(server),
            _ => Err(format!("'{server}' must begin with https://").into()),
        }
    }

    fn path(&self, resource: KubernetesResource, namespace: &str) -> String {
        let (api, resource) = match resource {
            KubernetesResource::Endpoints => ("api/v1", "endpoints"),
            KubernetesResource::EndpointSlices => ("apis/discovery.k8s.io/v1", "endpointslices"),
            KubernetesResource::Pods => ("api/v1", "pods"),
        };
        let namespace = utf8_percent_encode(namespace, RESERVED);
        let selector = utf8_percent_encode(&self.selector, RESERVED);
        format!("/{api}/namespaces/{namespace}/{resource}?labelSelector={selector}")
    }
}

impl Discovery for KubernetesApi {
    fn describe(&self) -> String {
        format!("kubernetes api {}", self.selector)
    }

    fn is_static(&self) -> bool {
        false
    }

    fn guesses_basename(&self) -> bool {
        self.basename.is_none()
    }

    async fn find(&mut self, node: &Node) -> Result<Found, DiscoveryError> {
        let server = self.address()?;
        let token = account(&self.service_account, "token")?;
        let namespace = match &self.namespace {
            Some(namespace) => namespace.clone(),
            None => account(&self.service_account, "namespace")?,
        };
        let authorities = self.service_account.join("ca.crt");
        let basename = self.basename.as_deref().unwrap_or(node.alive());
        let naming = kubernetes::naming(node, self.names, basename, &self.domain);
        let list = async |resource| -> Result<_, DiscoveryError> {
            let path = self.path(resource, &namespace);
            let reply = client::get(&server, &path, &token, &authorities).await?;
            Ok(naming.in_list(&Json::parse(&reply)?))
        };
        let (nodes, complete) = match self.resource {
            Some(resource) => list(resource).await?,
            None => match list(KubernetesResource::EndpointSlices).await {
                // A role may allow only endpoints, and old servers do not support slices.
                Err(error) if client::is_refused(&error) => {
                    let endpoints = list(KubernetesResource::Endpoints).await;
                    endpoints.map_err(|_| error)?
                }
                slices => slices?,
            },
        };
        Ok(Found { nodes, complete })
    }
}

/// Reads and trims a service account file. The file is small, so a blocking read is acceptable.
fn account(directory: &Path, file: &str) -> Result<String, DiscoveryError> {
    let path = directory.join(file);
    let account = |error: &dyn std::fmt::Display| {
        let path = path.display();
        format!("failed to read the service account's {path}: {error}")
    };
    let text = std::fs::read_to_string(&path).map_err(|error| account(&error))?;
    match text.trim_start_matches('\u{feff}').trim() {
        "" => Err(account(&"it is empty").into()),
        text => Ok(text.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resources_map_to_api_paths() {
        use KubernetesResource::{EndpointSlices, Endpoints, Pods};
        let api = KubernetesApi::new("app=a,tier in (b)");
        assert_eq!(
            api.path(Endpoints, "prod"),
            "/api/v1/namespaces/prod/endpoints?labelSelector=app%3Da%2Ctier%20in%20%28b%29"
        );
        let api = KubernetesApi::new("a");
        assert_eq!(
            api.path(Pods, "a/b"),
            "/api/v1/namespaces/a%2Fb/pods?labelSelector=a"
        );
        assert_eq!(
            api.path(EndpointSlices, "prod"),
            "/apis/discovery.k8s.io/v1/namespaces/prod/endpointslices?labelSelector=a"
        );
    }

    /// A manually created file may have a byte-order mark and a trailing newline.
    #[test]
    fn service_account_files_parse() {
        let dir = tempfile::tempdir().unwrap();
        let read = |bytes: &[u8]| {
            std::fs::write(dir.path().join("token"), bytes).unwrap();
            account(dir.path(), "token").map_err(|error| error.to_string())
        };
        for same in ["ey.J", "ey.J\n", "\u{feff}ey.J\r\n", " ey.J \n"] {
            assert_eq!(read(same.as_bytes()), Ok("ey.J".to_owned()), "{same:?}");
        }
        assert!(read(b"\n").unwrap_err().contains("token: it is empty"));
        assert!(read(b"\xff\xfee\0").unwrap_err().contains("UTF-8"));
    }

    #[test]
    fn api_requests_require_tls() {
        let server = |server: &str| KubernetesApi::new("a").server(server).address();
        assert!(server("https://10.96.0.1:443").is_ok() && server("https://[fd00::1]").is_ok());
        for refused in [
            "http://10.96.0.1",
            "10.96.0.1:443",
            "https://",
            "no address",
        ] {
            assert!(server(refused).is_err(), "{refused}");
        }
    }
}
