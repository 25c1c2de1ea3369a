//! What the OS and the C library know about this process's memory. Sizes are in bytes.

use std::io;

/// The memory that the process occupies. Mapped files do not count, because the kernel can evict
/// their pages.
#[cfg(not(target_os = "macos"))]
pub(super) fn used() -> io::Result<u64> {
    let status = std::fs::read("/proc/self/status")?;
    let size = |name| field(&status, name);
    let resident = size("VmRSS:").ok_or(io::ErrorKind::Unsupported)?;
    let total = resident + size("VmSwap:").unwrap_or(0);
    Ok(total.saturating_sub(size("RssFile:").unwrap_or(0)))
}

/// The process's physical footprint, which excludes mapped files and freed pages.
#[cfg(target_os = "macos")]
#[allow(unsafe_code, reason = "the standard library lacks this call")]
pub(super) fn used() -> io::Result<u64> {
    unsafe extern "C" {
        fn proc_pid_rusage(pid: i32, flavor: i32, info: &mut [u64; 12]) -> i32;
    }
    let mut info = [0; 12];
    // SAFETY: flavor 0 fills a `rusage_info_v0`: a UUID and ten `u64`, of which the eighth is
    // `ri_phys_footprint`.
    match unsafe { proc_pid_rusage(std::process::id() as i32, 0, &mut info) } {
        0 => Ok(info[9]),
        _ => Err(io::Error::last_os_error()),
    }
}

/// The part of [`used`] that an allocator such as jemalloc has released with `MADV_FREE`.
pub(super) fn lazily_freed() -> u64 {
    let sizes = std::fs::read("/proc/self/smaps_rollup").unwrap_or_default();
    field(&sizes, "LazyFree:").unwrap_or(0)
}

fn field(table: &[u8], name: &str) -> Option<u64> {
    let table = String::from_utf8_lossy(table);
    let value = table.lines().find_map(|line| line.strip_prefix(name))?;
    let kibibytes: u64 = value.split_whitespace().next()?.parse().ok()?;
    Some(kibibytes << 10)
}

pub(super) use allocator::{limit_caching, trim};

#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[allow(unsafe_code, reason = "the standard library lacks these calls")]
mod allocator {
    use std::ffi::c_int;

    const M_MXFAST: c_int = 1;
    const M_TRIM_THRESHOLD: c_int = -1;
    const M_MMAP_THRESHOLD: c_int = -3;

    // SAFETY: both take their own locks, accept any value, and touch only free memory.
    unsafe extern "C" {
        safe fn malloc_trim(pad: usize) -> c_int;
        safe fn mallopt(parameter: c_int, value: c_int) -> c_int;
    }

    /// Returns free memory to the OS.
    pub(in crate::service::lifecycle::memory) fn trim() {
        malloc_trim(0);
    }

    /// Bounds the free memory that [`trim`] cannot return: that at the top of the threads' arenas.
    /// By default, each of the eight arenas per CPU may keep 64 MiB there, and any amount that was
    /// freed in small blocks. Together they now keep at most a quarter of `limit`.
    ///
    /// A block above an arena's share is mapped and faulted in each time, which is several times
    /// slower. So while the process `has_room`, each arena may keep an eighth of `limit`.
    pub(in crate::service::lifecycle::memory) fn limit_caching(limit: u64, has_room: bool) {
        let cpus = std::thread::available_parallelism().map_or(1, usize::from) as u64;
        let shares = if has_room { 8 } else { 32 * cpus };
        let threshold = (limit / shares).clamp(128 << 10, 32 << 20) as c_int;
        mallopt(M_MXFAST, 0);
        mallopt(M_TRIM_THRESHOLD, threshold);
        mallopt(M_MMAP_THRESHOLD, threshold);
    }
}

/// The allocators of musl and macOS return free memory by themselves.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
mod allocator {
    pub(in crate::service::lifecycle::memory) fn trim() {}
    pub(in crate::service::lifecycle::memory) fn limit_caching(_: u64, _: bool) {}
}
