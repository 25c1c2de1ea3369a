//! A replacing registration succeeds at once, and only a newer one takes its name. A holder that it
//! replaced does not return to a table that has shown it, and the name does not look free between
//! the two. (With syn and Horde, the application stops the holder and registers again.)

use super::*;
use crate::registry::entry::Claimant;
use crate::registry::mutation::Mutation;

/// The replacing registrations of a run, by name.
pub(super) type History = BTreeMap<Key, Vec<Replacement>>;

pub(super) struct Replacement {
    node: usize,
    instance_id: u64,
    pid: Arc<[u8]>,
    stamp: u64,
    /// The remote registrations that its node knew.
    replaced: Vec<Claimant>,
    /// The registry instances that have shown it, each with the replica that it came from.
    shown: Vec<(usize, u64, Slot)>,
}

impl World {
    pub(super) fn replace(&mut self, node: usize, key: &Key, pid: Arc<[u8]>, policy: OnConflict) {
        self.log(|| format!("{node}: replace {key:?} {}", pid.escape_ascii()));
        let command = Command::Register {
            scope: key.scope().into(),
            name: key.name().into(),
            pid: pid.clone(),
            meta: b"newest"[..].into(),
            on_conflict: policy,
            resolve: key.scope() == "resolved",
            claimed: false,
            replace: Replace::Yes,
        };
        let (host, mut out) = (&mut self.hosts[node], Ready::default());
        host.submit(self.now, command, &mut out);
        let done = crate::Answer::Registry(Answer::Done);
        assert!(matches!(&out.answers[..], [(_, reply)] if *reply == done));
        let is_removal = |change: &Change| matches!(change, Change::Unregistered { .. });
        let is_own = host.table.get(key).is_some_and(|row| row.pid == pid);
        assert!(is_own || !out.names.iter().any(is_removal), "{out:?}");

        let registry = host
            .registry
            .as_ref()
            .expect("only nodes that run are asked");
        let replaced = registry.replicas.values().filter_map(|replica| {
            Some(Claimant {
                node: replica.node.clone(),
                creation: replica.instance_id.creation,
                stamp: replica.items.get(key)?.stamp,
            })
        });
        let replacement = Replacement {
            node,
            instance_id: host.instance_id,
            pid: pid.clone(),
            stamp: registry.items.get(key).expect("it has the name").stamp,
            replaced: replaced.collect(),
            shown: Vec::new(),
        };
        let mut replaced = replacement.replaced.iter();
        assert!(replaced.all(|old| old.stamp < replacement.stamp));
        self.counts.replaced += u64::from(!replacement.replaced.is_empty());
        let history = self.replacements.entry(key.clone()).or_default();
        history.push(replacement);
        // A standby that replaces is promoted, and the previous holder may take its place.
        let is_promotion = |task: &Task| matches!(task, Task::Promoted { .. });
        let promotions = out.tasks.extract_if(.., |task| is_promotion(task)).count();
        let standby = &mut self.hosts[node].standby;
        if standby.get(key) == Some(&pid) {
            assert_eq!(promotions, 1);
            standby.remove(key);
        }
        self.execute(node, out);
    }

    /// Checks a step's effects, before they are applied.
    pub(super) fn check_replacements(&mut self, node: usize, ready: &Ready) {
        for change in &ready.names {
            match change {
                Change::Registered(entry) | Change::Replaced { entry, .. } => {
                    self.check_shown(node, &entry.key);
                }
                Change::Unregistered {
                    key,
                    pid,
                    gone: Gone::Lost,
                } => self.check_removed(node, key, pid),
                _ => {}
            }
        }
        for task in &ready.tasks {
            if let Task::Lost(loss) = task {
                self.check_lost(node, loss);
            }
        }
    }

    fn check_shown(&mut self, node: usize, key: &Key) {
        let host = &self.hosts[node];
        let registry = host.registry.as_ref().expect("it has taken a step");
        let claim = registry
            .row(key)
            .and_then(|(slot, _)| registry.claim_of(slot, key));
        let (Some(claim), Some(history)) = (claim, self.replacements.get_mut(key)) else {
            return;
        };
        for it in history {
            if (&it.pid, it.stamp) == (&claim.item.pid, claim.item.stamp) {
                it.shown.push((node, host.instance_id, claim.slot));
            }
            // A node forgets the registrations of a replica that it has dropped.
            let knows = it.shown.iter().any(|&(other, instance_id, slot)| {
                (other, instance_id) == (node, host.instance_id)
                    && (slot == LOCAL || registry.replicas.contains_key(&slot))
            });
            assert!(
                !(knows && it.holds(&self.hosts, key) && it.replaced.contains(&claim.claimant())),
                "{key:?} went back to a replaced holder on {node}"
            );
        }
    }

    /// The row of a replaced holder that has withdrawn awaits its successor until a timeout.
    fn check_removed(&self, node: usize, key: &Key, pid: &Arc<[u8]>) {
        let Some(&(ref loser, lost_at)) = self.last_replaced.get(key) else {
            return;
        };
        let host = &self.hosts[node];
        let registry = host.registry.as_ref().expect("it has taken a step");
        let owner = host
            .table
            .get(key)
            .and_then(|row| registry.peers.get(&row.node));
        let is_awaited = loser == pid && self.now < lost_at + registry.limits.ask_timeout;
        let owner = owner.and_then(|peer| registry.replicas.get(&peer.slot?));
        let is_steady = owner.is_some_and(|it| it.visibility == Visibility::Yes);
        assert!(
            !(is_awaited
                && is_steady
                && !registry.names.contains(key)
                && registry.retired.is_empty()),
            "{key:?} looks free on {node}"
        );
    }

    fn check_lost(&mut self, node: usize, loss: &Loss) {
        if loss.is_replaced {
            let lost = (loss.pid.clone(), self.now);
            self.last_replaced.insert(loss.key.clone(), lost);
        }
        let stamps = &mut self.hosts[node].stamps;
        let Some((_, stamp)) = stamps.get(&loss.key).filter(|(pid, _)| *pid == loss.pid) else {
            return;
        };
        let mut history = self.replacements[&loss.key].iter();
        assert!(
            history.any(|it| (it.stamp, node) > (*stamp, it.node)),
            "{:?} of {node} is lost, although it is the newest",
            loss.key
        );
    }
}

impl Replacement {
    /// A restored registration has its rank, but no longer lists the holders that it replaced.
    fn holds(&self, hosts: &[Host], key: &Key) -> bool {
        hosts[self.node].stamps.get(key) == Some(&(self.pid.clone(), self.stamp))
            && hosts[self.node].instance_id == self.instance_id
            && hosts[self.node].is_alive(&self.pid)
    }
}

fn run_with(seed: u64, mutation: Option<Mutation>) -> Result<Counts, String> {
    let outcome = std::panic::catch_unwind(|| {
        let mut world = World::with(seed, false, Workload::Replacing(mutation));
        world.run();
        world.counts
    });
    outcome.map_err(|panic| panic.downcast_ref().cloned().unwrap_or_default())
}

#[test]
fn newest_registration_keeps_its_name_for_many_seeds() {
    let mut counts = Counts::default();
    for seed in 0..80 {
        let outcome = run_with(seed, None);
        counts.add(&outcome.unwrap_or_else(|failure| panic!("seed {seed}: {failure}")));
    }
    assert!(counts.replaced > 2_000 && counts.renewed > 50, "{counts:?}");
}

#[test]
fn each_mutant_fails_with_its_pinned_seed() {
    for (mutation, seed, failure) in [
        (
            Mutation::OlderBeatsReplacement,
            0,
            "although it is the newest",
        ),
        (Mutation::ReplacedHolderReturns, 1, "went back"),
        (Mutation::NameLooksFree, 0, "looks free"),
    ] {
        let outcome = run_with(seed, Some(mutation));
        assert!(
            outcome.as_ref().is_err_and(|it| it.contains(failure)),
            "{mutation:?}: {outcome:?}"
        );
    }
}
