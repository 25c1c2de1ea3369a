//! States that exceed a batch.

use super::*;

fn large_state() -> Vec<u8> {
    (0..3 * PART_BYTES).map(|n| (n % 251) as u8).collect()
}

/// Child 0 has a large state, and child 1 a small one. The store accepts this many parts. Returns
/// what it holds after half a minute, and all effects.
fn release(host: &mut Host, mode: Mode, parts: usize) -> (Vec<Batch>, Vec<Effect>) {
    let (mut batches, mut effects) = (Vec::<Batch>::new(), Vec::new());
    let mut events = VecDeque::from([Event::Release(mode)]);
    while host.now < Instant::ZERO + Duration::from_secs(30) {
        let event = events.pop_front().unwrap_or_else(|| {
            host.now = host.now + Duration::from_millis(100);
            Event::Timer
        });
        for effect in host.send(event) {
            effects.push(effect.clone());
            events.push_back(match effect {
                Effect::Drain(child, _) => {
                    let state = if child == id(0) {
                        large_state()
                    } else {
                        vec![7]
                    };
                    Event::Drained(child, Handoff::State(state.into()))
                }
                Effect::Admit(id) => Event::Drained(id, Handoff::Kept),
                Effect::Stop(id) => Event::Exited(id, Exit::Shutdown),
                Effect::Start { id, .. } => Event::Started {
                    id,
                    hands_off: true,
                },
                Effect::Store(StoreRequest::SavePart(..)) if batches.len() > parts => {
                    Event::Store(StoreReply::Rejected)
                }
                Effect::Store(request) => {
                    match request {
                        StoreRequest::Save(it) | StoreRequest::SavePart(it, _) => batches.push(it),
                        StoreRequest::Prune(all) => {
                            batches.retain(|batch| all.iter().all(|it| it.key != batch.key));
                        }
                        _ => {}
                    }
                    Event::Store(StoreReply::Done)
                }
                _ => continue,
            });
        }
    }
    (batches, effects)
}

fn dropped(effects: &[Effect]) -> Vec<(ChildId, DropCause)> {
    let dropped = effects.iter().filter_map(|effect| match effect {
        Effect::Notify(id, Notice::StateDropped(cause)) => Some((id.clone(), *cause)),
        _ => None,
    });
    dropped.collect()
}

/// Loads child 0 on the next owner. Returns its state, and the number of batches that are deleted.
fn receive(batches: Vec<Batch>) -> (Option<Vec<u8>>, usize) {
    let mut host = Host::running(0, Restart::Permanent);
    host.send(Event::Changed(Some(vec![id(0)])));
    let mut effects = host.send(Event::Store(StoreReply::Loaded {
        reserved: Vec::new(),
        children: vec![(id(0), spec(Restart::Permanent))],
        batches,
    }));
    effects.extend(host.started(0));
    let state = effects.iter().find_map(|effect| match effect {
        Effect::Start { state, .. } => state.as_deref().map(<[u8]>::to_vec),
        _ => None,
    });
    match store_request(&effects) {
        Some(StoreRequest::Prune(all)) if all.iter().all(|it| it.states.is_empty()) => {
            (state, all.len())
        }
        _ => (state, 0),
    }
}

#[test]
fn large_state_follows_small_ones_and_is_deleted_after_its_start() {
    let (batches, effects) = release(&mut Host::running(2, Restart::Permanent), STOP, 3);
    assert_eq!(effects.last(), Some(&Effect::Exit));
    assert_eq!(batches[0].states[0].0, id(1));
    assert_eq!(receive(batches), (Some(large_state()), 3));
}

#[test]
fn stop_drops_a_state_without_room_and_the_next_owner_deletes_its_parts() {
    let (batches, effects) = release(&mut Host::running(2, Restart::Permanent), STOP, 2);
    assert_eq!(dropped(&effects), [(id(0), DropCause::StoreFull)]);
    assert_eq!(receive(batches), (None, 2));
}

#[test]
fn node_that_keeps_running_keeps_a_state_without_room() {
    for mode in [Mode::Optional, Mode::Drain] {
        let mut host = Host::running(2, Restart::Permanent);
        let (batches, effects) = release(&mut host, mode, 2);
        assert_eq!((dropped(&effects), batches.len()), (vec![], 1));
        assert!(effects.contains(&Effect::Admit(id(0))));
        assert_eq!(starts_with_state(&effects), None);
        assert_eq!(host.partition.is_settled(), mode == Mode::Optional);
    }
}
