//! Tests how many items a long read fetches, and how much memory it holds.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use distdb_protocol::ops::reply::Item;
use distdb_protocol::ops::span::Span;
use distdb_protocol::value::Value;
use tokio::task::{JoinSet, yield_now};

use super::*;
use crate::metrics::AtomicMetric;
use crate::wire::backlog::UnsentResponseBacklog;

const MIB: usize = 1024 * 1024;
const PAGE_ITEMS: usize = 4;

#[tokio::test]
async fn a_list_reads_each_key_once_however_long_it_is() {
    for (count, limit, wanted) in [(100, 0, 100), (1_000, 0, 1_000), (1_000, 9, 9)] {
        let store = FakeRangePageSource::new(vec![1; count]);
        let mut scan = all();
        scan.limit = limit;
        let (kvs, more) = store.read(scan).await.expect("it fits");
        assert!(kvs.iter().map(|pair| pair.key).eq((0..wanted).map(name)));
        assert_eq!((more, store.items_read.get()), (limit > 0, wanted));
    }
}

#[tokio::test]
async fn concurrent_lists_queue_also_if_their_first_pages_mislead() {
    for (short, mib_max) in [(0, 128 + 20 * PAGE_ITEMS), (PAGE_ITEMS, 50 + 20 * PAGE_ITEMS)] {
        let store = FakeRangePageSource::new([vec![1; short], vec![MIB; 50]].concat());
        let read = |store: Arc<FakeRangePageSource>| async move {
            store.read(all()).await.map(|(kvs, _)| kvs.iter().count())
        };
        let reads: JoinSet<_> = (0..20).map(|_| read(Arc::clone(&store))).collect();
        assert_eq!(reads.join_all().await, vec![Ok(short + 50); 20]);
        assert!((50..=mib_max).contains(&store.peak_mib()), "{}", store.peak_mib());
    }
}

#[tokio::test]
async fn a_short_list_passes_a_long_one() {
    let store = FakeRangePageSource::new(vec![MIB; 10]);
    let mut long = store.budget.open();
    assert!(long.try_reserve(ANSWER_BYTES_MAX) && !store.budget.open().try_reserve(50 * MIB));
    assert_eq!(store.read(all()).await.map(|(kvs, _)| kvs.iter().count()), Ok(10));
}

#[tokio::test]
async fn a_read_above_the_limit_is_refused_before_it_takes_memory() {
    for short in [0, 100] {
        let store = FakeRangePageSource::new([vec![1; short], vec![MIB; 1_100]].concat());
        let mut reader = PagedRangeReader::new(&*store);
        let first = store.page(all()).await.expect("a page");
        assert_eq!(reader.complete::<2>(first, || Ok(all())).await.err(), Some(too_long()));
        assert_eq!(reader.held_bytes / MIB, PAGE_ITEMS);
    }
}

#[tokio::test]
async fn a_read_that_only_seems_too_long_is_served() {
    let store = FakeRangePageSource::new([vec![MIB; 8], vec![1; 1_100]].concat());
    assert_eq!(store.read(all()).await.map(|(kvs, _)| kvs.iter().count()), Ok(1_108));
}

/// A fake store with one key for each value size in `sizes`.
struct FakeRangePageSource {
    sizes: Vec<usize>,
    budget: ReadMemoryBudget,
    items_read: AtomicMetric,
    /// The bytes of all values that unfinished reads have fetched.
    held: AtomicMetric,
    peak: AtomicUsize,
}

impl FakeRangePageSource {
    fn new(sizes: Vec<usize>) -> Arc<Self> {
        static UNSENT: AtomicMetric = AtomicMetric::new();
        let budget =
            ReadMemoryBudget::new(UnsentResponseBacklog::spawn(&UNSENT, 1, Duration::ZERO));
        Arc::new(Self {
            sizes,
            budget,
            items_read: AtomicMetric::default(),
            held: AtomicMetric::default(),
            peak: AtomicUsize::default(),
        })
    }

    async fn read(&self, scan: Scan) -> Result<(KeyValueList<2>, bool), Status> {
        let first = self.page(scan.clone()).await?;
        let (kvs, more) = PagedRangeReader::new(self).complete(first, || Ok(scan)).await?;
        self.held.subtract(kvs.iter().map(|pair| pair.value.len()).sum());
        Ok((kvs, more))
    }

    fn peak_mib(&self) -> usize {
        self.peak.load(Relaxed) / MIB
    }

    fn item(&self, index: usize) -> Item {
        self.held.add(self.sizes[index]);
        self.peak.fetch_max(self.held.get(), Relaxed);
        static BYTES: [u8; MIB] = [0xff; MIB];
        let bytes = Bytes::from_static(&BYTES[..self.sizes[index]]);
        let key = name(index).as_str().try_into().expect("a key");
        Item::new(key, Value::try_from(bytes).ok(), 1, 1, 1)
    }
}

impl RangePageSource for FakeRangePageSource {
    fn budget(&self) -> &ReadMemoryBudget {
        &self.budget
    }

    async fn page(&self, scan: Scan) -> Result<Page, Status> {
        yield_now().await;
        let after = scan.after.as_ref().and_then(|key| key.as_str().parse::<usize>().ok());
        let rest = after.map_or(0, |index| index + 1)..self.sizes.len();
        let mut page = Page::default();
        let taken = rest.len().min(PAGE_ITEMS).min(limit_of(&scan));
        self.items_read.add(taken);
        page.items = rest.clone().take(taken).map(|index| self.item(index)).collect();
        page.count = after.is_none().then_some(rest.len() as u64);
        page.more = taken < rest.len();
        page.cut = page.more && taken < limit_of(&scan);
        Ok(page)
    }
}

fn name(index: usize) -> String {
    format!("{index:05}")
}

fn all() -> Scan {
    Scan::new(Span::prefix(""))
}
