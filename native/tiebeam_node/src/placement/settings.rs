//! Slot placement settings and admin requests for rings and pools.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use tiebeam_core::NodeName;
use tiebeam_core::placement::reconciler::AdminRequest;
use tiebeam_core::placement::{
    Labels, MAX_LABEL_BYTES, MAX_LABELS, MAX_PINS, MAX_SLOTS, MAX_WEIGHT, Participant, Policy,
    Rebalance as Rules,
};
use tiebeam_wire::{Map, Pid, Term};
use tokio::time::{sleep, timeout};

use super::request::HANDOFF;
use super::spec::Spec;
use crate::node::error::CallError;
use crate::resilience::{Failure, Reason};
use crate::util::list;
use crate::util::log::warn;
use crate::util::time::core_duration;

/// Admin request timeout. A request only updates the node's published metadata, and waits for
/// nothing else.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(5);

/// How long an admin request waits for a member to appear as a participant, since it may have just
/// started.
const PARTICIPANT_TIMEOUT: Duration = Duration::from_secs(2);

/// Polling interval during that wait.
const PARTICIPANT_POLL: Duration = Duration::from_millis(10);

/// Constraints on which nodes can run a ring's partitions or a pool's workers. Must be the same on
/// all nodes. By default, all participants can.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    nodes: Option<BTreeSet<NodeName>>,
    label: Vec<(Vec<u8>, Vec<u8>)>,
    avoid: Vec<(Vec<u8>, Vec<u8>)>,
    prefer: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Placement {
    /// Creates a placement that allows all nodes.
    pub fn new() -> Self {
        Self::default()
    }

    /// Allows only these nodes. An element may list several, separated by commas or whitespace.
    /// Invalid node names are ignored.
    #[must_use]
    pub fn on(mut self, nodes: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        let names = list::flatten(nodes.into_iter().map(|list| list.as_ref().to_owned()));
        let valid = names.iter().filter_map(|name| NodeName::parse(name).ok());
        self.nodes = Some(valid.collect());
        self
    }

    /// Allows only nodes that have this label. If a key is given several times, any of its values
    /// is enough.
    #[must_use]
    pub fn label(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.label.push(pair(key, value));
        self
    }

    /// Excludes nodes that have this label.
    #[must_use]
    pub fn avoid(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.avoid.push(pair(key, value));
        self
    }

    /// Prefers nodes that have this label, where an even spread leaves a choice.
    #[must_use]
    pub fn prefer(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.prefer.push(pair(key, value));
        self
    }

    pub(crate) fn apply_to(self, policy: &mut Policy) {
        policy.on = self.nodes;
        policy.label = self.label;
        policy.avoid = self.avoid;
        policy.prefer = self.prefer;
    }
}

fn pair(key: impl Into<String>, value: impl Into<String>) -> (Vec<u8>, Vec<u8>) {
    (key.into().into_bytes(), value.into().into_bytes())
}

/// Rebalancing policy for partitions and workers. Must be the same on all nodes. Unowned slots are
/// always claimed immediately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rebalance {
    threshold: usize,
    max_concurrent: usize,
    cooldown: Duration,
}

impl Default for Rebalance {
    /// Even shares, with no limit on concurrent moves.
    fn default() -> Self {
        Self {
            threshold: 1,
            max_concurrent: MAX_SLOTS,
            cooldown: Duration::ZERO,
        }
    }
}

impl Rebalance {
    /// Creates a policy that keeps shares even, with no limit on concurrent moves.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a policy that moves no slot for balance until [`Operator::rebalance`] is called.
    #[doc(alias = "off")]
    pub fn manual() -> Self {
        // One node's surplus and another's deficit can each approach the number of slots.
        Self::new().threshold(2 * MAX_SLOTS)
    }

    /// Sets the maximum tolerated difference between the largest and smallest share, in slots.
    /// Defaults to 1.
    #[must_use]
    pub fn threshold(mut self, slots: usize) -> Self {
        self.threshold = slots;
        self
    }

    /// Sets the maximum number of concurrent slot moves per node. By default, all move, in
    /// rounds of 64.
    #[must_use]
    pub fn max_concurrent(mut self, slots: usize) -> Self {
        self.max_concurrent = slots;
        self
    }

    /// Sets how long a node waits between moves. Defaults to zero.
    #[must_use]
    pub fn cooldown(mut self, cooldown: Duration) -> Self {
        self.cooldown = cooldown;
        self
    }

    pub(crate) fn rules(self) -> Rules {
        Rules {
            threshold: self.threshold,
            max_concurrent: self.max_concurrent,
            cooldown: core_duration(self.cooldown),
        }
    }
}

// ---- participant metadata

/// Parses participant metadata. Missing or malformed values fall back to the default.
pub(crate) fn participant(meta: &Map) -> Participant {
    let field = |key| meta.get(&Term::atom(key));
    let is_true = |key| field(key).is_some_and(|value| value.is_atom("true"));
    let weight = field("weight").and_then(weight_of);
    let pinned = field("pinned").and_then(pins_of);
    let default = Participant::default();
    Participant {
        weight: weight.unwrap_or(default.weight),
        labels: field("labels").and_then(labels_of).unwrap_or_default(),
        draining: is_true("draining"),
        cordoned: is_true("cordoned"),
        pinned: pinned.unwrap_or_default(),
        keeps_states: is_true(HANDOFF),
    }
}

/// Writes the non-default values to the metadata.
pub(crate) fn describe(participant: &Participant, meta: &mut Map) {
    let Participant {
        weight,
        labels,
        draining,
        cordoned,
        pinned,
        ..
    } = participant;
    let mut put = |key, value: Term| drop(meta.insert(Term::atom(key), value));
    if *draining {
        put("draining", Term::atom("true"));
    }
    if *cordoned {
        put("cordoned", Term::atom("true"));
    }
    if *weight != Participant::default().weight {
        put("weight", Term::from(*weight));
    }
    if !labels.is_empty() {
        put("labels", labels_term(labels));
    }
    if !pinned.is_empty() {
        let slots = pinned.iter().map(|slot| Term::from(*slot as u32));
        put("pinned", Term::list(slots.collect::<Vec<_>>()));
    }
}

/// Parses the pinned slots. A list over the limit is ignored.
fn pins_of(term: &Term) -> Option<BTreeSet<usize>> {
    let slots = term.as_list()?;
    if slots.len() > MAX_PINS {
        return None;
    }
    let slot = |slot: &Term| Some(u32::try_from(slot.as_integer()?).ok()? as usize);
    slots.iter().map(slot).collect()
}

pub(crate) fn weight_of(term: &Term) -> Option<u32> {
    let weight = u32::try_from(term.as_integer()?).ok()?;
    (1..=MAX_WEIGHT).contains(&weight).then_some(weight)
}

fn labels_of(term: &Term) -> Option<Labels> {
    let mut labels = Labels::new();
    for (key, value) in term.as_map()?.iter() {
        labels.insert(key.as_binary()?.to_vec(), value.as_binary()?.to_vec());
    }
    Participant::are_labels(&labels).then_some(labels)
}

fn labels_term(labels: &Labels) -> Term {
    let mut map = Map::new();
    for (key, value) in labels {
        map.insert(Term::binary(key), Term::binary(value));
    }
    Term::from(map)
}

// ---- admin requests

/// Term encoding of admin requests, which any node can send to a participant.
pub(crate) trait AdminRequestTerm: Sized {
    /// Parses a request. Returns `None` if it is unknown or has an invalid argument.
    fn parse(request: &Term) -> Option<Self>;

    fn to_term(&self) -> Term;
}

impl AdminRequestTerm for AdminRequest {
    fn parse(request: &Term) -> Option<Self> {
        if let Term::Atom(request) = request {
            return match request.as_str() {
                "rebalance" => Some(Self::Rebalance),
                "cordon" => Some(Self::Cordon(true)),
                "uncordon" => Some(Self::Cordon(false)),
                "drain" => Some(Self::Drain),
                _ => None,
            };
        }
        let [Term::Atom(request), argument] = request.as_tuple()? else {
            return None;
        };
        let slot = || usize::try_from(argument.as_integer()?).ok();
        match request.as_str() {
            "pin" => slot().map(Self::Pin),
            "unpin" => slot().map(Self::Unpin),
            "weight" => weight_of(argument).map(Self::Weight),
            "labels" => labels_of(argument).map(Self::Labels),
            _ => None,
        }
    }

    fn to_term(&self) -> Term {
        let with = |request, argument: Term| Term::tuple([Term::atom(request), argument]);
        match self {
            Self::Rebalance => Term::atom("rebalance"),
            Self::Cordon(true) => Term::atom("cordon"),
            Self::Cordon(false) => Term::atom("uncordon"),
            Self::Drain => Term::atom("drain"),
            Self::Pin(slot) => with("pin", Term::from(*slot as u32)),
            Self::Unpin(slot) => with("unpin", Term::from(*slot as u32)),
            Self::Weight(weight) => with("weight", Term::from(*weight)),
            Self::Labels(labels) => with("labels", labels_term(labels)),
            Self::StepDown(token) => with("step_down", Term::from(*token)),
        }
    }
}

/// Generates the setters shared by rings and pools, which update the `spec` field.
macro_rules! spec_setters {
    () => {
        /// Sets how long membership must be stable before slots move. Defaults to 500 ms.
        #[must_use]
        pub fn settle(mut self, settle: Duration) -> Self {
            self.spec.settle = settle;
            self
        }

        /// Sets the placement constraints. Must be the same on all nodes. By default, all
        /// participants are eligible.
        #[must_use]
        pub fn placement(mut self, placement: Placement) -> Self {
            placement.apply_to(&mut self.spec.policy);
            self
        }

        /// Sets the rebalancing policy. Must be the same on all nodes. By default, slots move
        /// without throttling until shares are even.
        #[must_use]
        pub fn rebalance(mut self, rebalance: Rebalance) -> Self {
            self.spec.policy.rebalance = rebalance.rules();
            self.spec.has_explicit_rebalance = true;
            self
        }

        /// Sets this node's relative share of the slots, and of a pool's requests, from 1 to 1,000.
        /// Defaults to 100.
        #[must_use]
        pub fn weight(mut self, weight: u32) -> Self {
            self.spec.participant.weight = weight.clamp(1, MAX_WEIGHT);
            self
        }

        /// Adds a node label for [`Placement`] constraints. The limit is 16 labels, with keys and
        /// values of up to 64 bytes. A node that exceeds it is treated as unlabelled.
        #[must_use]
        pub fn label(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
            let (key, value) = (key.into().into_bytes(), value.into().into_bytes());
            self.spec.participant.labels.insert(key, value);
            self
        }

        /// Sets the maximum number of restarts on this node within `period`. Beyond that, the node
        /// [leaves the work](crate::TaskMember#recovery) to others for a while. Defaults to 3 in 5
        /// seconds.
        #[must_use]
        pub fn restarts(mut self, restarts: u32, period: Duration) -> Self {
            self.spec.restarts = (restarts, period);
            self
        }

        /// Sets whether a failed participant [rejoins](crate::TaskMember#recovery). Defaults to
        /// true. Otherwise it stays down, and the health check ignores it. It then also exits
        /// after an operator's drain.
        #[must_use]
        pub fn rejoin(mut self, rejoin: bool) -> Self {
            self.spec.rejoins = rejoin;
            self
        }

        /// Returns an admin handle for moving and draining work, usable from any node.
        pub fn operator(&self) -> Operator {
            Operator::new(self.spec.clone())
        }
    };
}
pub(crate) use spec_setters;

/// An admin handle for a ring or pool. From any node, it can move, drain and reweight work on all
/// participants, including BEAM nodes. Each request changes the metadata that a participant
/// publishes, which all nodes then act on. The change outlasts a failure of that participant,
/// and ends when the application stops it.
#[derive(Clone)]
pub struct Operator {
    spec: Spec,
}

/// A participant in a ring or pool.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Participation {
    /// The participant's process.
    pub pid: Pid,
    /// The weight, labels and state that the node publishes.
    pub participant: Participant,
}

impl Operator {
    pub(crate) fn new(spec: Spec) -> Self {
        Self { spec }
    }

    /// Returns the known participants, sorted by node name. Reads a local table without blocking.
    pub fn participants(&self) -> Vec<Participation> {
        let mut participations = self.spec.participations();
        participations.sort_by(|a, b| a.pid.node.as_str().cmp(b.pid.node.as_str()));
        participations
    }

    /// Moves a slot (a partition or replica) to a node, and pins it there until
    /// [`Operator::unpin`].
    ///
    /// # Cancel safety
    /// Once polled, the slot may be pinned even if the future is dropped. The same applies to the
    /// other admin requests.
    pub async fn move_to(&self, slot: u32, node: &str) -> Result<(), OperatorError> {
        let target = self.participant_on(node).await?;
        // Add the new pin before removing old ones, so that no third node gets the slot in between.
        // While two nodes pin it, the current owner keeps it.
        self.send_request(&target.pid, &AdminRequest::Pin(slot as usize))
            .await?;
        self.unpin_except(slot, Some(&target.pid)).await
    }

    /// Unpins a slot, returning it to automatic placement.
    pub async fn unpin(&self, slot: u32) -> Result<(), OperatorError> {
        self.unpin_except(slot, None).await
    }

    async fn unpin_except(&self, slot: u32, except: Option<&Pid>) -> Result<(), OperatorError> {
        // A failure on one node must not prevent the request from reaching the others.
        let mut result = Ok(());
        for Participation { pid, participant } in self.spec.participations() {
            if Some(&pid) != except && participant.pinned.contains(&(slot as usize)) {
                result = result.and(
                    self.send_request(&pid, &AdminRequest::Unpin(slot as usize))
                        .await,
                );
            }
        }
        result
    }

    /// Stops a node from taking new slots; it keeps those that it has.
    pub async fn cordon(&self, node: &str) -> Result<(), OperatorError> {
        self.request_on_node(node, AdminRequest::Cordon(true)).await
    }

    /// Lets a node take new slots again, after [`Operator::cordon`] or [`Operator::drain`]. A drain
    /// that is under way completes first.
    pub async fn uncordon(&self, node: &str) -> Result<(), OperatorError> {
        self.request_on_node(node, AdminRequest::Cordon(false))
            .await
    }

    /// Gracefully releases all of a node's slots. It accepts no more until
    /// [`Operator::uncordon`]. Waits up to `timeout` for completion.
    pub async fn drain(&self, node: &str, timeout: Duration) -> Result<(), OperatorError> {
        let pid = self.participant_on(node).await?.pid;
        self.call_participant(&pid, &AdminRequest::Drain, timeout)
            .await
    }

    /// Sets a node's relative weight, from 1 to 1,000. The default is 100.
    pub async fn weight(&self, node: &str, weight: u32) -> Result<(), OperatorError> {
        self.request_on_node(node, AdminRequest::Weight(weight))
            .await
    }

    /// Replaces the labels of a node.
    pub async fn labels<K: Into<String>, V: Into<String>>(
        &self,
        node: &str,
        labels: impl IntoIterator<Item = (K, V)>,
    ) -> Result<(), OperatorError> {
        let labels = labels.into_iter().map(|(key, value)| pair(key, value));
        let labels = labels.collect();
        if !Participant::are_labels(&labels) {
            return Err(OperatorError::Labels);
        }
        self.request_on_node(node, AdminRequest::Labels(labels))
            .await
    }

    /// Triggers an immediate rebalance on all nodes, ignoring the threshold and cooldown. Slots
    /// also move to preferred nodes.
    pub async fn rebalance(&self) -> Result<(), OperatorError> {
        let mut result = Ok(());
        for Participation { pid, .. } in self.spec.participations() {
            result = result.and(self.send_request(&pid, &AdminRequest::Rebalance).await);
        }
        result
    }

    async fn participant_on(&self, node: &str) -> Result<Participation, OperatorError> {
        let find = || {
            let mut participations = self.spec.participations().into_iter();
            participations.find(|entry| entry.pid.node.as_str() == node)
        };
        let visible = async {
            loop {
                match find() {
                    None if self.spec.cluster.member(node).is_some() => {
                        sleep(PARTICIPANT_POLL).await
                    }
                    found => return found,
                }
            }
        };
        let found = timeout(PARTICIPANT_TIMEOUT, visible)
            .await
            .unwrap_or_default();
        found.ok_or_else(|| OperatorError::TakesNoPart(node.to_owned()))
    }

    async fn request_on_node(
        &self,
        node: &str,
        request: AdminRequest,
    ) -> Result<(), OperatorError> {
        let pid = self.participant_on(node).await?.pid;
        self.send_request(&pid, &request).await
    }

    async fn send_request(&self, pid: &Pid, request: &AdminRequest) -> Result<(), OperatorError> {
        self.call_participant(pid, request, ADMIN_TIMEOUT).await
    }

    async fn call_participant(
        &self,
        pid: &Pid,
        request: &AdminRequest,
        timeout: Duration,
    ) -> Result<(), OperatorError> {
        let node = self.spec.node();
        let reply = node.call_term(pid, request.to_term(), timeout).await?;
        if reply.is_atom("ok") {
            return Ok(());
        }
        match reply.as_tuple() {
            Some([error, reason]) if error.is_atom("error") => {
                Err(OperatorError::Refused(reason.clone()))
            }
            _ => Err(OperatorError::Refused(reply)),
        }
    }
}

impl fmt::Debug for Operator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Operator")
            .field("of", &self.spec.group())
            .finish_non_exhaustive()
    }
}

/// Clamps a partition or replica count to the valid range, with a warning if it was outside.
pub(crate) fn clamp_count(node: &str, requested: u32) -> u32 {
    let slots = requested.clamp(1, MAX_SLOTS as u32);
    if slots != requested {
        warn!(
            "invalid slot count {requested} for {node}, using {slots}; the valid range is 1 to \
             {MAX_SLOTS}"
        );
    }
    slots
}

/// Error returned by an admin request.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OperatorError {
    /// The node is not a known participant.
    #[error("{0} is not a participant")]
    #[doc(alias = "NotParticipant")]
    TakesNoPart(String),
    /// The node rejected the request, with a reason such as `no_such_slot`, `cordoned` or
    /// `not_eligible`. `{bad_request, Request}` means that it does not recognize the request.
    #[error("the node rejected the request: {0}")]
    Refused(Term),
    /// There are too many labels, or some are too long.
    #[error(
        "invalid labels: the limit is {MAX_LABELS} per node, and {MAX_LABEL_BYTES} bytes per key \
         or value"
    )]
    Labels,
    /// The node did not reply.
    #[error("{0}")]
    Call(CallError),
}

impl Failure for OperatorError {
    fn is_retryable(&self) -> bool {
        match self {
            Self::Call(error) => error.is_retryable(),
            Self::Refused(reason) => Reason(reason).is_retryable(),
            Self::TakesNoPart(_) | Self::Labels => false,
        }
    }

    fn is_outage(&self) -> bool {
        match self {
            Self::Call(error) => error.is_outage(),
            Self::Refused(reason) => Reason(reason).is_outage(),
            Self::TakesNoPart(_) | Self::Labels => false,
        }
    }
}

impl From<CallError> for OperatorError {
    fn from(error: CallError) -> Self {
        Self::Call(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_settings_round_trip() {
        let expected = Participant {
            weight: 250,
            labels: Labels::from([(b"zone".to_vec(), b"a".to_vec())]),
            draining: true,
            cordoned: true,
            pinned: BTreeSet::from([0, 7]),
            keeps_states: false,
        };
        let mut meta = Map::new();
        describe(&expected, &mut meta);
        assert_eq!(participant(&meta), expected);
        let mut meta = Map::new();
        describe(&Participant::default(), &mut meta);
        assert_eq!(meta, Map::new());
    }

    /// The BEAM tests use the same vectors.
    #[test]
    fn peer_settings_decode_as_in_elixir() {
        let text = include_str!("../../tests/vectors/placement.txt");
        let lines = text
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with('#'));
        let lines: Vec<&str> = lines.collect();
        assert!(lines.len() > 30 && lines.len().is_multiple_of(2));
        for pair in lines.chunks(2) {
            let bytes = bytes::Bytes::from(hex::decode(pair[0]).unwrap());
            // Metadata that is not a map is ignored.
            let decoded = match tiebeam_wire::decode::decode(&bytes).unwrap() {
                Term::Map(meta) => participant(&meta),
                _ => Participant::default(),
            };
            let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
            let labels = decoded.labels.iter();
            let labels: Vec<String> = labels
                .map(|(key, value)| format!("{}:{}", text(key), text(value)))
                .collect();
            let pinned: Vec<String> = decoded.pinned.iter().map(usize::to_string).collect();
            let read = format!(
                "weight={} labels={} draining={} cordoned={} pinned={}",
                decoded.weight,
                labels.join(","),
                decoded.draining,
                decoded.cordoned,
                pinned.join(",")
            );
            assert_eq!(read, pair[1], "{}", pair[0]);
        }
    }

    #[test]
    fn admin_requests_round_trip() {
        for text in [
            "rebalance",
            "cordon",
            "uncordon",
            "drain",
            "{pin,7}",
            "{unpin,7}",
            "{weight,1000}",
            "{labels,#{<<\"zone\">> => <<\"a\">>}}",
        ] {
            let request = AdminRequest::parse(&Term::parse(text).unwrap()).unwrap();
            assert_eq!(request.to_term().to_string(), text);
        }
        for text in [
            "move",
            "{pin,-1}",
            "{pin,a}",
            "{weight,0}",
            "{weight,1001}",
            "{labels,[]}",
            "7",
        ] {
            assert_eq!(
                AdminRequest::parse(&Term::parse(text).unwrap()),
                None,
                "{text}"
            );
        }
    }
}
