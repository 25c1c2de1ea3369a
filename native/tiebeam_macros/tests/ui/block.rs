use tiebeam_macros::service;

#[service]
struct Billing;

#[service(name = "billing")]
impl Billing {}

#[service]
impl Default for Billing {
    fn default() -> Self {
        Self
    }
}

struct Store<T>(T);

#[service]
impl<T> Store<T> {}

fn main() {}
