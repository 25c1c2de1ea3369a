//! Discovery against a mock Kubernetes API server on loopback.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Mutex};

use crate::certificates::Authority;
use tiebeam_node::discovery::{Discovery, Found, KubernetesApi, KubernetesResource, PodNames};
use tiebeam_node::{Config, Cookie, EpmdMode, Node, TlsConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::ports::free_port;

const HOST: Ipv4Addr = Ipv4Addr::LOCALHOST;
const TOKEN: &str = "a token";

const ENDPOINTS: &str = r#"
{"kind": "EndpointsList", "apiVersion": "v1", "metadata": {"resourceVersion": "1234"}, "items": [
  {"metadata": {"name": "app-headless", "namespace": "prod"},
   "subsets": [{"addresses": [{"ip": "10.0.0.5", "hostname": "app-0",
                               "targetRef": {"kind": "Pod", "namespace": "prod", "name": "app-0"}},
                              {"ip": "fd00::6"}],
                "notReadyAddresses": [{"ip": "10.0.0.7"}],
                "ports": [{"port": 4369, "protocol": "TCP"}]}]},
  {"metadata": {"name": "empty", "namespace": "prod"}}]}"#;

const SLICES: &str = r#"
{"kind": "EndpointSliceList", "items": [
  {"metadata": {"name": "app-x7k2p", "namespace": "prod", "labels": {"kubernetes.io/service-name": "app-headless"}},
   "addressType": "IPv4",
   "endpoints": [{"addresses": ["10.0.0.5"], "conditions": {"ready": true}, "hostname": "app-0",
                  "targetRef": {"kind": "Pod", "namespace": "prod", "name": "app-0"}},
                 {"addresses": ["10.0.0.6"]},
                 {"addresses": ["10.0.0.7"], "conditions": {"ready": false}}]},
  {"metadata": {"name": "app-9dqvz", "namespace": "prod", "labels": {"kubernetes.io/service-name": "app-headless"}},
   "addressType": "IPv6",
   "endpoints": [{"addresses": ["fd00::5"], "conditions": {"ready": true}, "hostname": "app-0",
                  "targetRef": {"kind": "Pod", "namespace": "prod", "name": "app-0"}}]},
  {"metadata": {"name": "empty", "namespace": "prod"}, "addressType": "IPv4", "endpoints": null}]}"#;

const PODS: &str = r#"
{"kind": "PodList", "items": [
  {"metadata": {"name": "app-0", "namespace": "prod"}, "spec": {"hostname": "app-0", "subdomain": "app-headless"},
   "status": {"phase": "Running", "podIP": "10.0.0.5"}},
  {"metadata": {"name": "app-1", "namespace": "prod"}, "spec": {}, "status": {"phase": "Pending"}},
  {"metadata": {"name": "job", "namespace": "prod"}, "spec": {}, "status": {"phase": "Succeeded", "podIP": "10.0.0.8"}}]}"#;

const ENDPOINTS_PATH: &str = "/api/v1/namespaces/prod/endpoints?labelSelector=app%3Dmy_app";
const SLICES_PATH: &str =
    "/apis/discovery.k8s.io/v1/namespaces/prod/endpointslices?labelSelector=app%3Dmy_app";
const PODS_PATH: &str = "/api/v1/namespaces/prod/pods?labelSelector=app%3Dmy_app";

/// Serves responses from a table to clients that present the token.
#[derive(Clone, Default)]
struct Server(Arc<Mutex<HashMap<String, (u16, String)>>>);

impl Server {
    fn set(&self, path: &str, status: u16, body: impl Into<String>) {
        let mut replies = self.0.lock().unwrap();
        replies.insert(path.to_owned(), (status, body.into()));
    }

    /// Listens with the certificate from `tls`, and returns the address.
    async fn start(&self, tls: &TlsConfig) -> String {
        let (certificate, key) = tls.identity.clone().unwrap();
        let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(
                vec![CertificateDer::from_pem_file(certificate).unwrap()],
                PrivateKeyDer::from_pem_file(key).unwrap(),
            )
            .unwrap();
        let acceptor = TlsAcceptor::from(Arc::new(config));
        let listener = TcpListener::bind((HOST, 0)).await.unwrap();
        let address = format!("https://{}", listener.local_addr().unwrap());
        let server = self.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (acceptor, server) = (acceptor.clone(), server.clone());
                tokio::spawn(async move {
                    // A client that does not trust this server aborts the handshake.
                    if let Ok(stream) = acceptor.accept(stream).await {
                        server.serve(stream).await;
                    }
                });
            }
        });
        address
    }

    async fn serve(&self, mut stream: tokio_rustls::server::TlsStream<tokio::net::TcpStream>) {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            match stream.read_u8().await {
                Ok(byte) => head.push(byte),
                Err(_) => return,
            }
        }
        let head = String::from_utf8(head).unwrap();
        let path = head.split(' ').nth(1).unwrap();
        let known = head.contains(&format!("authorization: Bearer {TOKEN}\r\n"));
        let reply = self.0.lock().unwrap().get(path).cloned();
        let (status, body) = match reply {
            _ if !known => (
                401,
                r#"{"kind": "Status", "message": "Unauthorized"}"#.to_owned(),
            ),
            None => (404, "404 page not found".to_owned()),
            Some(reply) => reply,
        };
        let length = body.len();
        let reply = format!("HTTP/1.1 {status} x\r\ncontent-length: {length}\r\n\r\n{body}");
        // The client disconnects if the response is too large.
        let _ = stream.write_all(reply.as_bytes()).await;
        let _ = stream.shutdown().await;
    }
}

/// A pod's service account files.
struct Account(tempfile::TempDir);

impl Account {
    fn new(authority: &TlsConfig) -> Self {
        let account = Self(tempfile::tempdir().unwrap());
        account.write("token", &format!("{TOKEN}\n"));
        account.write("namespace", "prod");
        account.trust(authority);
        account
    }

    fn write(&self, file: &str, text: &str) {
        std::fs::write(self.0.path().join(file), text).unwrap();
    }

    fn trust(&self, authority: &TlsConfig) {
        std::fs::copy(&authority.ca, self.0.path().join("ca.crt")).unwrap();
    }
}

async fn start(name: &str) -> Node {
    let config = Config::new(name, Cookie::new("secret"))
        .listen(IpAddr::V4(HOST))
        .epmd(EpmdMode::None, 0);
    Node::start(config).await.unwrap()
}

/// Sets up a standalone node, an API server and a service account.
async fn pod(authority: &Authority) -> (Node, Server, Account, KubernetesApi) {
    let node = start("x@127.0.0.1").await;
    let server = Server::default();
    let address = server.start(&authority.member(&["127.0.0.1"])).await;
    let account = Account::new(&authority.trust());
    let api = KubernetesApi::new("app=my_app")
        .server(address)
        .service_account(account.0.path());
    (node, server, account, api)
}

#[tokio::test]
async fn endpoints_and_pods_become_node_names() {
    use KubernetesResource::{EndpointSlices, Endpoints, Pods};
    use PodNames::{Address, Hostname, Pod};
    let authority = Authority::new();
    let (node, server, _account, api) = pod(&authority).await;
    server.set(ENDPOINTS_PATH, 200, ENDPOINTS);
    server.set(SLICES_PATH, 200, SLICES);
    server.set(PODS_PATH, 200, PODS);
    let by_address = "x@10-0-0-5.prod.pod.cluster.local";
    let unready = "x@10-0-0-7.prod.pod.cluster.local";
    let by_host = "x@app-0.app-headless.prod.svc.cluster.local";
    for (resource, names, expected) in [
        (
            Endpoints,
            Address,
            vec!["x@10.0.0.5", "x@10.0.0.7", "x@fd00::6"],
        ),
        (
            Endpoints,
            Pod,
            vec![by_address, unready, "x@fd00--6.prod.pod.cluster.local"],
        ),
        (Endpoints, Hostname, vec![by_host]),
        (
            EndpointSlices,
            Address,
            vec!["x@10.0.0.5", "x@10.0.0.6", "x@10.0.0.7"],
        ),
        (EndpointSlices, Hostname, vec![by_host]),
        (Pods, Address, vec!["x@10.0.0.5"]),
        (Pods, Pod, vec![by_address]),
        (Pods, Hostname, vec![by_host]),
    ] {
        let mut api = api.clone().resource(resource).names(names);
        assert_eq!(api.find(&node).await.unwrap(), Found::all(expected));
    }
    // A dual-stack pod is named in this node's address family.
    let v6 = start("x@fd00::9").await;
    let found = api.clone().find(&v6).await.unwrap();
    assert_eq!(found, Found::all(["x@10.0.0.6", "x@10.0.0.7", "x@fd00::5"]));
    v6.stop().await;
    // An empty list is a valid result.
    for empty in [r#"{"items": []}"#, r#"{"items": null}"#] {
        server.set(SLICES_PATH, 200, empty);
        let none = Found::all(Vec::<String>::new());
        assert_eq!(api.clone().find(&node).await.unwrap(), none);
    }
    node.stop().await;
}

#[tokio::test]
async fn forbidden_slices_fall_back_to_endpoints() {
    let authority = Authority::new();
    let (node, server, _account, mut api) = pod(&authority).await;
    server.set(SLICES_PATH, 200, SLICES);
    server.set(ENDPOINTS_PATH, 200, ENDPOINTS);
    let slices = Found::all(["x@10.0.0.5", "x@10.0.0.6", "x@10.0.0.7"]);
    assert_eq!(api.find(&node).await.unwrap(), slices);
    let forbidden = r#"{"kind": "Status", "message": "endpointslices is forbidden", "code": 403}"#;
    server.set(SLICES_PATH, 403, forbidden);
    let endpoints = Found::all(["x@10.0.0.5", "x@10.0.0.7", "x@fd00::6"]);
    assert_eq!(api.find(&node).await.unwrap(), endpoints);
    let mut chosen = api.clone().resource(KubernetesResource::EndpointSlices);
    assert!(chosen.find(&node).await.is_err());
    server.set(ENDPOINTS_PATH, 403, "endpoints is forbidden");
    let error = api.find(&node).await.unwrap_err().to_string();
    assert!(error.contains("endpointslices is forbidden"), "{error}");
    node.stop().await;
}

/// A truncated list is incomplete, so live nodes missing from it must not be disconnected.
#[tokio::test]
async fn truncated_endpoint_list_is_incomplete() {
    let authority = Authority::new();
    let (node, server, _account, api) = pod(&authority).await;
    let mut api = api.resource(KubernetesResource::Endpoints);
    // Older Kubernetes releases flag large lists with `warning`. Only `truncated` means that
    // entries are missing.
    for (state, complete) in [("warning", true), ("truncated", false)] {
        let named = r#""name": "app-headless""#;
        let annotated = format!(
            r#"{named}, "annotations": {{"endpoints.kubernetes.io/over-capacity": "{state}"}}"#
        );
        server.set(ENDPOINTS_PATH, 200, ENDPOINTS.replace(named, &annotated));
        let found = api.find(&node).await.unwrap();
        assert_eq!(
            (found.nodes.len(), found.complete),
            (3, complete),
            "{state}"
        );
    }
    node.stop().await;
}

#[tokio::test]
async fn server_url_may_have_path_prefix() {
    let authority = Authority::new();
    let (node, server, account, _) = pod(&authority).await;
    server.set(&format!("/k8s/clusters/c-1{SLICES_PATH}"), 200, SLICES);
    let address = server.start(&authority.member(&["127.0.0.1"])).await;
    for end in ["", "/"] {
        let mut api = KubernetesApi::new("app=my_app")
            .server(format!("{address}/k8s/clusters/c-1{end}"))
            .service_account(account.0.path());
        assert_eq!(api.find(&node).await.unwrap().nodes.len(), 3);
    }
    node.stop().await;
}

#[tokio::test]
async fn token_reloads_and_requires_trusted_server() {
    let authority = Authority::new();
    let (node, server, account, mut api) = pod(&authority).await;
    server.set(SLICES_PATH, 200, SLICES);
    account.write("token", "an old one");
    let error = api.find(&node).await.unwrap_err().to_string();
    assert!(
        error.contains("401") && error.contains("Unauthorized"),
        "{error}"
    );
    account.write("token", TOKEN);
    assert_eq!(api.find(&node).await.unwrap().nodes.len(), 3);
    account.trust(&Authority::new().trust());
    let error = api.find(&node).await.unwrap_err().to_string();
    assert!(error.contains("certificate"), "{error}");
    node.stop().await;
}

#[tokio::test]
async fn api_errors_report_cause() {
    let authority = Authority::new();
    let (node, server, account, mut api) = pod(&authority).await;
    let assert_error = async |api: &mut KubernetesApi, words: &str| {
        let error = api.find(&node).await.unwrap_err().to_string();
        assert!(error.contains(words), "{words}: {error}");
    };
    assert_error(&mut api, "404 page not found").await;
    server.set(SLICES_PATH, 200, "[");
    assert_error(&mut api, "invalid resource list").await;
    server.set(SLICES_PATH, 200, " ".repeat(17 * 1024 * 1024));
    assert_error(&mut api, "longer than 16777216 bytes").await;
    let closed = format!("{HOST}:{}", free_port());
    let closed_url = format!("https://{closed}");
    assert_error(&mut api.clone().server(closed_url), &closed).await;
    assert_error(&mut api.clone().namespace("other"), "404").await;
    std::fs::remove_file(account.0.path().join("namespace")).unwrap();
    assert_error(&mut api, "namespace").await;
    node.stop().await;
}
