//! Turns the process's huge pages off and on. The server decides when.
//!
//! Huge pages save about a tenth of the CPU time on a large data set. In a small heap they mostly hold
//! nothing: the allocator spreads its first few MiB over seven of them. mimalloc asks for huge pages from its
//! first allocation, so the process needs a switch of its own.
//!
//! The switch belongs to the process, and its children inherit it. So it is used only in a program that asks
//! for that with [`start_with_small_pages`](crate::start_with_small_pages), and never if the operator has
//! already turned huge pages off, for the process or with `MIMALLOC_ALLOW_THP`.
//!
//! The kernel makes a huge page of any 2 MiB in which one small page is in use, and so refills returned
//! memory. Huge pages are therefore also turned off after compaction has left many holes, and that data stays
//! in small pages until the node grows again. Advice for each region would need a mapping for each hole, and
//! the kernel limits their number. If only whole huge pages were returned, one block that cannot move would
//! keep 2 MiB.
//!
//! Huge pages stay off under an Arm kernel with pages of 16 or 64 KiB. There they have 32 or 512 MiB, which one
//! fault would clear and make resident.
//!
//! Revisit the switch if mimalloc can choose the page size for each arena.

use super::prefault;
use super::raw::pages::{self, HUGE_PAGE_BYTES};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{LazyLock, Once};

pub use super::raw::pages::PageSize;

/// How many 2 MiB regions on either side of a new allocation are taken to contain a heap that has just become
/// large.
const EARLY_REGIONS: usize = 128;
/// A region with at least this many resident bytes is worth a huge page.
const DENSE_BYTES_MIN: usize = HUGE_PAGE_BYTES / 8 * 7;
/// The size of a small page in the kernels whose huge pages have [`HUGE_PAGE_BYTES`].
const REQUIRED_SMALL_PAGE_BYTES: usize = 4096;
const SYSTEM_SETTING: &str = "/sys/kernel/mm/transparent_hugepage/enabled";

/// Whether this module has taken over the process's switch.
static IS_MANAGED: AtomicBool = AtomicBool::new(false);

/// Whether the environment tells mimalloc to use no huge pages. [`suspend`] cannot consult this: it runs
/// before mimalloc has read the variable, and must not allocate.
static IS_FORBIDDEN: LazyLock<bool> = LazyLock::new(|| {
    let variable = std::env::vars_os().find(|(name, _)| name.eq_ignore_ascii_case("MIMALLOC_ALLOW_THP"));
    variable.is_some_and(|(_, value)| is_off(&value.to_string_lossy()))
});

/// Returns whether mimalloc reads `value` as an option that is off.
fn is_off(value: &str) -> bool {
    ["false", "no", "off"].iter().any(|word| value.eq_ignore_ascii_case(word))
        || value.trim_start().parse() == Ok(0_i64)
}

/// Turns huge pages off until [`use_pages`] or [`restore`] turns them on. Runs before `main`.
pub extern "C" fn suspend() {
    if pages::are_huge_pages_allowed() {
        pages::limit_page_size(PageSize::Small);
        IS_MANAGED.store(true, Relaxed);
    }
}

/// Undoes [`suspend`]. A process must call this before it starts another program.
pub fn restore() {
    if IS_MANAGED.swap(false, Relaxed) && !*IS_FORBIDDEN {
        pages::limit_page_size(PageSize::Huge);
    }
}

/// Undoes [`suspend`] while `start_program` runs, in a process that otherwise keeps its small pages.
pub fn while_restored<T>(start_program: impl FnOnce() -> T) -> T {
    restore();
    let started = start_program();
    suspend();
    started
}

/// A full region of the heap that is worth converting to a huge page.
#[derive(Debug)]
pub struct DenseRegion(usize);

impl DenseRegion {
    /// Converts the region. A thread that touches it meanwhile waits. Blocking.
    pub fn convert(self) {
        pages::collapse(self.0);
    }
}

/// Sets which pages the heap gets from now on. Huge pages are faulted in ahead of use. Blocking.
///
/// When huge pages are first turned on, returns the full regions of the heap. The caller converts them,
/// because the kernel would take most of a minute.
#[must_use]
pub fn use_pages(size: PageSize) -> Vec<DenseRegion> {
    static FIRST_HUGE_PAGES: Once = Once::new();
    let may_be_huge = !*IS_FORBIDDEN && pages::small_page_bytes() == REQUIRED_SMALL_PAGE_BYTES;
    let size = if may_be_huge { size } else { PageSize::Small };
    let mut dense = Vec::new();
    prefault::set_page_size(size);
    if IS_MANAGED.load(Relaxed) {
        if size == PageSize::Huge {
            FIRST_HUGE_PAGES.call_once(|| dense = classify_early_regions());
        }
        pages::limit_page_size(size);
    }
    dense
}

/// Returns the full regions of the heap, and excludes the partly used ones from huge pages, with which the
/// kernel would fill them up.
fn classify_early_regions() -> Vec<DenseRegion> {
    let probe = Box::new(0u8);
    let middle = (&raw const *probe).addr() / HUGE_PAGE_BYTES;
    let mut dense = Vec::new();
    for region in middle.saturating_sub(EARLY_REGIONS)..middle + EARLY_REGIONS {
        let address = region * HUGE_PAGE_BYTES;
        match pages::resident_bytes(address) {
            0 => {}
            1..DENSE_BYTES_MIN => pages::prefer(&(address..address + HUGE_PAGE_BYTES), PageSize::Small),
            _ => dense.push(DenseRegion(address)),
        }
    }
    // Collapsing ignores the system's setting, so check it here.
    let is_allowed =
        std::fs::read_to_string(SYSTEM_SETTING).is_ok_and(|setting| !setting.contains("[never]"));
    if is_allowed { dense } else { Vec::new() }
}

#[test]
fn option_is_off_in_each_spelling_that_mimalloc_accepts() {
    assert!(["0", "00", "false", "No", "OFF"].into_iter().all(is_off));
    assert!(!["", "1", "2", "on", "never"].into_iter().any(is_off));
}
