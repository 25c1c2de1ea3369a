//! Stands in for `tiebeam_node::service`, which depends on this crate.

pub trait Interface: Send + Sync + Sized + 'static {
    fn definition() -> __private::Definition<Self>;
}

pub mod __private {
    pub struct Definition<S>(pub S);
}

pub fn run(_service: impl Interface) {}
