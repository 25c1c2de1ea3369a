extern crate self as tiebeam_node;

#[path = "support/service.rs"]
mod service;

use tiebeam_macros::service;

#[service]
struct Billing;

struct Named;

#[service(name = "billing")]
impl Named {}

struct Empty;

#[service]
impl Default for Empty {
    fn default() -> Self {
        Self
    }
}

struct Store<T>(T);

#[service]
impl<T> Store<T> {}

fn main() {
    service::run(Billing);
    service::run(Named);
    service::run(Empty);
    service::run(Store(1));
}
