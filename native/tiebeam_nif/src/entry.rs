//! NIF load and upgrade entry points. Code reloading and release upgrades load a new version of
//! `Tiebeam.Native`, but `rustler::init!` supports only one load.
//!
//! A running cluster must survive a reload, so the NIF takes over its own resources if the same
//! file is loaded again. `Tiebeam.Native.Loader` refuses any other file, whose resources could have
//! a different layout.
#![allow(unsafe_code)]

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::LazyLock;

use rustler::codegen_runtime::{
    self, ErlNifEntry, ErlNifEnv, ErlNifTerm, ResourceRegistration, c_int, c_void,
};
use rustler::sys::{ErlNifResourceDtor, ErlNifResourceFlags, ErlNifResourceTypeInit};
use rustler::{Env, Resource, Term};

use crate::Member;
use crate::deferred_effects::DeferredEffects;
use crate::delivery::{Handled, StoredMessage};
use crate::discovery::Discovered;
use crate::dynamic_supervisor::partition::PartitionResource;
use crate::dynamic_supervisor::replica::ReplicaResource;
use crate::guard::Guard;
use crate::listing::Listing;
use crate::pid_set::PidSet;
use crate::placement::release::Releasing;
use crate::raft::{Loaded, Pending};
use crate::reconciler::Slots;
use crate::search::Search;
use crate::shared_binary::SharedBytes;
use crate::state_machine::MachineResource;
use crate::stop_record::SharedRecord;
use crate::store::Disk;

/// Identifies the sources of this library. `Tiebeam.Native` searches the file for this text before
/// it loads it, so it is exported, which keeps the linker from dropping it.
#[unsafe(no_mangle)]
static TIEBEAM_SOURCE_STAMP: &str = env!("SOURCE_STAMP");

/// Called by the VM before each load.
#[cfg(not(windows))]
#[unsafe(no_mangle)]
extern "C" fn nif_init() -> *const ErlNifEntry {
    // SAFETY: the VM loads one library at a time, and its symbols are available.
    unsafe { codegen_runtime::internal_write_symbols() };
    entry()
}

/// Called by the VM before each load, with its callback table.
#[cfg(windows)]
#[unsafe(no_mangle)]
extern "C" fn nif_init(vm: *mut codegen_runtime::DynNifCallbacks) -> *const ErlNifEntry {
    // SAFETY: the VM loads one library at a time.
    unsafe { codegen_runtime::internal_set_symbols(vm) };
    entry()
}

/// Returns the library descriptor, which the VM copies.
fn entry() -> *const ErlNifEntry {
    struct Entry(ErlNifEntry);
    // SAFETY: nothing changes the entry, and the memory it points to is never freed.
    unsafe impl Send for Entry {}
    // SAFETY: the reason is the same as for `Send`.
    unsafe impl Sync for Entry {}
    static ENTRY: LazyLock<Entry> = LazyLock::new(|| {
        let functions = codegen_runtime::inventory::iter::<rustler::Nif>();
        let functions: Vec<_> = functions.map(rustler::Nif::get_def).collect();
        let mut entry = ErlNifEntry::new(c"Elixir.Tiebeam.Native", functions.leak(), load);
        entry.upgrade = Some(upgrade);
        Entry(entry)
    });
    &raw const ENTRY.0
}

/// Refuses Elixir code that expects other sources. Its own check reads the file, but the system
/// reuses a library that was loaded from the same path.
unsafe extern "C" fn load(env: *mut ErlNifEnv, _: *mut *mut c_void, stamp: ErlNifTerm) -> c_int {
    // SAFETY: the environment is valid for the duration of this call.
    let env = unsafe { Env::new_init_env(&env, env) };
    // SAFETY: the term belongs to that environment.
    let stamp = unsafe { Term::new(env, stamp) }.decode::<&str>();
    // An inlined comparison would be a second copy of the stamp, which a search cannot find.
    let own = std::hint::black_box(TIEBEAM_SOURCE_STAMP);
    let loaded = stamp.is_ok_and(|stamp| stamp == own) && open_types(env);
    c_int::from(!loaded)
}

unsafe extern "C" fn upgrade(
    env: *mut ErlNifEnv,
    data: *mut *mut c_void,
    _: *mut *mut c_void,
    info: ErlNifTerm,
) -> c_int {
    // SAFETY: `upgrade` gets the same arguments as `load`, for the module's new version.
    unsafe { load(env, data, info) }
}

/// Opens the resource types. Their names are unique to this library, because the VM matches types
/// for takeover by name.
fn open_types(env: Env<'_>) -> bool {
    static NAMES: LazyLock<[String; 19]> = LazyLock::new(|| {
        let library = &raw const NAMES;
        let names = [
            "cluster",
            "loaded",
            "pending",
            "disk",
            "reconciler",
            "discovered",
            "outbox",
            "inbox",
            "partition",
            "replica",
            "guard",
            "bytes",
            "deferred",
            "listing",
            "machine",
            "search",
            "release",
            "stop",
            "pids",
        ];
        names.map(|name| format!("{name} of {library:p}\0"))
    });
    let [
        cluster,
        loaded,
        pending,
        disk,
        reconciler,
        discovered,
        outbox,
        inbox,
        partition,
        replica,
        guard,
        bytes,
        deferred,
        listing,
        machine,
        search,
        release,
        stop,
        pids,
    ] = &*NAMES;
    open_type::<Member>(env, cluster)
        && open_type::<Loaded>(env, loaded)
        && open_type::<Pending>(env, pending)
        && open_type::<Disk>(env, disk)
        && open_type::<Slots>(env, reconciler)
        && open_type::<Discovered>(env, discovered)
        && open_type::<StoredMessage>(env, outbox)
        && open_type::<Handled>(env, inbox)
        && open_type::<PartitionResource>(env, partition)
        && open_type::<ReplicaResource>(env, replica)
        && open_type::<Guard>(env, guard)
        && open_type::<SharedBytes>(env, bytes)
        && open_type::<DeferredEffects>(env, deferred)
        && open_type::<Listing>(env, listing)
        && open_type::<MachineResource>(env, machine)
        && open_type::<Search>(env, search)
        && open_type::<Releasing>(env, release)
        && open_type::<SharedRecord>(env, stop)
        && open_type::<PidSet>(env, pids)
}

fn open_type<T: Resource>(env: Env<'_>, name: &'static str) -> bool {
    let registration = ResourceRegistration::new::<T>().with_name(name.trim_end_matches('\0'));
    take_over::<T>(env, name) || registration.register(env).is_ok()
}

/// Takes over a resource type from an earlier load. Returns `false` if the library is new, so the
/// type does not exist.
fn take_over<T: Resource>(env: Env<'_>, name: &'static str) -> bool {
    let callbacks = ErlNifResourceTypeInit {
        dtor: drop_value::<T> as *const ErlNifResourceDtor,
        stop: std::ptr::null(),
        down: std::ptr::null(),
        members: 1,
        dyncall: std::ptr::null(),
    };
    // SAFETY: `name` is NUL-terminated, and the VM copies the arguments.
    let resource_type = unsafe {
        rustler::sys::enif_init_resource_type(
            env.as_c_arg(),
            name.as_ptr().cast(),
            &raw const callbacks,
            ErlNifResourceFlags::ERL_NIF_RT_TAKEOVER,
            std::ptr::null_mut(),
        )
    };
    !resource_type.is_null()
}

/// Resource destructor, equivalent to rustler's.
unsafe extern "C" fn drop_value<T: Resource>(env: *mut ErlNifEnv, memory: *mut c_void) {
    let align = align_of::<T>();
    // A panic must not reach the VM.
    let _ = catch_unwind(AssertUnwindSafe(|| {
        // SAFETY: rustler placed the value at the first aligned address after the start of the
        // allocation, and this is its last use. The environment is valid during this call.
        unsafe {
            let value = memory.byte_add(align - memory.addr() % align);
            value.cast::<T>().read().destructor(Env::new(&env, env));
        }
    }));
}
