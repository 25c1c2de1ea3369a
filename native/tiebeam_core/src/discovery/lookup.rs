//! What a polled discovery lists after each lookup.

/// The outcome of one lookup. `T` is the driver's list of node names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Lookup<T> {
    /// The source listed these nodes.
    Found(T),
    /// The source did not respond, or reported an error.
    Failed,
}

impl<T> Lookup<T> {
    /// Returns the nodes to report as [listed](crate::Contact::Listed), and whether the discovery
    /// is still [searching](crate::Contact::Searching). `previous` is the last list, and is empty
    /// at first.
    ///
    /// Only a result replaces the list. After a failure there is still one to report, because the
    /// cluster takes a missing list to mean that there is no discovery to wait for.
    pub fn listing(self, previous: T) -> (T, bool) {
        match self {
            Self::Found(nodes) => (nodes, false),
            Self::Failed => (previous, true),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_result_replaces_the_list() {
        assert_eq!(Lookup::Found("b@h").listing("a@h"), ("b@h", false));
        assert_eq!(Lookup::Failed.listing("a@h"), ("a@h", true));
    }
}
