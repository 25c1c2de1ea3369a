//! Bindings for discovery. The discovered nodes are a resource owned by one process. Names are
//! strings, so that external input creates no atoms.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustler::{Atom, Error, NifMap, NifResult, NifTaggedEnum, ResourceArc, Term};
use tiebeam_core::discovery::{
    self, Basename, Candidates, DialFailure, Json, Lookup, Outage, PodNames, PodNaming, Sources,
};
use tiebeam_core::{Duration, Instant, Kind};

use crate::mirror::mirror;

mod atoms {
    rustler::atoms! { ok, address, pod, hostname }
}

pub(crate) struct Discovered(Mutex<Candidates<String>>);

impl rustler::Resource for Discovered {}

impl Discovered {
    fn candidates(&self) -> MutexGuard<'_, Candidates<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// `discovery_new() :: discovered`
#[rustler::nif]
fn discovery_new() -> ResourceArc<Discovered> {
    ResourceArc::new(Discovered(Mutex::default()))
}

/// `discovery_found(discovered, names, complete) :: vanished`
///
/// Runs on a dirty scheduler, like `discovery_dials`, because a result may contain thousands of
/// names.
#[rustler::nif(schedule = "DirtyCpu")]
fn discovery_found(
    discovered: ResourceArc<Discovered>,
    names: Vec<String>,
    complete: bool,
) -> Vec<String> {
    discovered.candidates().found(names, complete)
}

#[derive(NifTaggedEnum)]
enum LookupTerm<'a> {
    Found(Term<'a>),
    Failed,
}

/// `discovery_listing(lookup, previous) :: {listed, searching?}`
#[rustler::nif]
fn discovery_listing<'a>(lookup: LookupTerm<'a>, previous: Term<'a>) -> (Term<'a>, bool) {
    let lookup = match lookup {
        LookupTerm::Found(nodes) => Lookup::Found(nodes),
        LookupTerm::Failed => Lookup::Failed,
    };
    lookup.listing(previous)
}

/// `discovery_dials(discovered, now, room, connected) :: names`
#[rustler::nif(schedule = "DirtyCpu")]
fn discovery_dials(
    discovered: ResourceArc<Discovered>,
    now: u64,
    capacity: usize,
    connected: Vec<String>,
) -> Vec<String> {
    let connected: BTreeSet<String> = connected.into_iter().collect();
    let is_connected = |name: &String| connected.contains(name);
    let now = Instant::from_micros(now);
    discovered
        .candidates()
        .next_dials(now, capacity, is_connected)
}

/// `discovery_identify(basename, own, registered) :: {nodes, unknown} | nil`
#[rustler::nif(schedule = "DirtyCpu")]
fn discovery_identify(
    basename: &str,
    own: Option<&str>,
    registered: Vec<String>,
) -> Option<(Vec<String>, Vec<String>)> {
    let identified = Basename::parse(basename, own)?.identify(registered);
    Some((identified.nodes, identified.unknown))
}

#[derive(NifMap)]
struct SourcesTerm {
    expect: usize,
    may_vote: bool,
    has_list: bool,
    has_witness: bool,
    has_data: bool,
}

/// `discovery_refusal(node, sources) :: message | nil`
#[rustler::nif]
fn discovery_refusal(node: &str, term: SourcesTerm) -> Option<String> {
    let sources = Sources {
        expect: term.expect,
        may_vote: term.may_vote,
        has_list: term.has_list,
        has_witness: term.has_witness,
        has_data: term.has_data,
    };
    (!sources.suffice()).then(|| Sources::refusal(Kind::Beam, node))
}

/// `discovery_reached(discovered, name) :: :ok`
#[rustler::nif]
fn discovery_reached(discovered: ResourceArc<Discovered>, name: String) -> Atom {
    discovered.candidates().reached(&name);
    atoms::ok()
}

/// `discovery_failed(discovered, name, now, chance) :: failures`
#[rustler::nif]
fn discovery_failed(
    discovered: ResourceArc<Discovered>,
    name: String,
    now: u64,
    chance: f64,
) -> u32 {
    let now = Instant::from_micros(now);
    discovered.candidates().failed(&name, now, chance)
}

mirror!(Failure, DialFailure: Unreachable, Rejected);

/// `discovery_has_lasted(discovered, name, failure, now) :: boolean`
#[rustler::nif]
fn discovery_has_lasted(
    discovered: ResourceArc<Discovered>,
    name: String,
    failure: Failure,
    now: u64,
) -> bool {
    let (failure, now) = (failure.into(), Instant::from_micros(now));
    discovered.candidates().has_lasted(&name, failure, now)
}

/// `outage_record({failure, age} | nil, failure) :: {has_lasted, age}`
#[rustler::nif]
fn outage_record(previous: Option<(Failure, u64)>, failure: Failure) -> (bool, u64) {
    let (mut outage, mut now) = (Outage::default(), Instant::ZERO);
    if let Some((failure, age)) = previous {
        outage.record(failure.into(), now);
        now = Instant::from_micros(age);
    }
    let has_lasted = outage.record(failure.into(), now);
    let age = now.since(outage.since().unwrap_or(now));
    (has_lasted, age.as_micros())
}

/// `discovery_is_news(discovered, name, reason) :: boolean`
#[rustler::nif]
fn discovery_is_news(discovered: ResourceArc<Discovered>, name: String, reason: &str) -> bool {
    discovered.candidates().is_news(&name, reason)
}

/// `discovery_pause(interval, failures, chance) :: pause`. Times are in milliseconds.
#[rustler::nif]
fn discovery_pause(interval: u64, failures: u32, chance: f64) -> u64 {
    let delay = discovery::pause(Duration::from_millis(interval), failures, chance);
    delay.as_micros() / 1000
}

/// `discovery_full_names(name, search, ndots) :: names`
#[rustler::nif]
fn discovery_full_names(name: &str, search: Vec<&str>, ndots: usize) -> Vec<String> {
    discovery::full_names(name, search, ndots)
}

/// `{names, basename, domain, hosts}`. The first host that contains an IP address selects which of
/// a pod's addresses to use.
type NamingTerm<'a> = (Atom, &'a str, &'a str, Vec<&'a str>);

fn naming((names, basename, domain, hosts): NamingTerm<'_>) -> NifResult<PodNaming<'_>> {
    let names = match names {
        names if names == atoms::address() => PodNames::Address,
        names if names == atoms::pod() => PodNames::Pod,
        names if names == atoms::hostname() => PodNames::Hostname,
        _ => return Err(Error::BadArg),
    };
    Ok(PodNaming {
        names,
        basename,
        domain,
        like: discovery::pod_address(hosts),
    })
}

/// `discovery_at_addresses(addresses, namespace | nil, naming) :: names`
#[rustler::nif(schedule = "DirtyCpu")]
fn discovery_at_addresses(
    addresses: Vec<&str>,
    namespace: Option<&str>,
    naming: NamingTerm<'_>,
) -> NifResult<Vec<String>> {
    let addresses = addresses
        .into_iter()
        .map(str::parse)
        .collect::<Result<_, _>>();
    let addresses = addresses.map_err(|_| Error::BadArg)?;
    Ok(self::naming(naming)?.at_addresses(addresses, namespace))
}

/// `discovery_in_list(list, naming) :: {names, complete}`; the list is decoded JSON.
#[rustler::nif(schedule = "DirtyCpu")]
fn discovery_in_list(list: Term<'_>, naming: NamingTerm<'_>) -> NifResult<(Vec<String>, bool)> {
    Ok(self::naming(naming)?.in_list(&Decoded(list)))
}

/// Decoded JSON: objects are maps with binaries as keys.
struct Decoded<'a>(Term<'a>);

impl Json for Decoded<'_> {
    fn get<const N: usize>(&self, keys: [&str; N]) -> [Option<Self>; N] {
        keys.map(|key| self.0.map_get(key).ok().map(Self))
    }

    fn elements(&self) -> Vec<Self> {
        let elements: Vec<Term<'_>> = self.0.decode().unwrap_or_default();
        elements.into_iter().map(Self).collect()
    }

    fn text(&self) -> Option<String> {
        self.0.decode().ok()
    }
}
