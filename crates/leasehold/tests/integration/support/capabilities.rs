//! The capabilities that each engine must have, and the suites that apply to it because of them.

use Feature::*;
use leasehold::conformance::{Pending, Requester, Store, Suite};
use leasehold::engine::{
    Capabilities, ClaimInfo, ClientInfo, Context, Engine, EngineFuture, Inspection, Reach, Reply,
    Request,
};
use leasehold::runtime::Runtime;
use leasehold::{ErrorKind, Instant, ResourceName};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::time::Duration;

/// Each engine's name, reach, longest heartbeat interval in seconds, and features.
#[rustfmt::skip]
const TABLE: &[(&str, Reach, u64, &[Feature])] = &[
    ("memory",     Reach::Process,  2, &[Queue, HandOff, Permits, SpareTokens, OneTokenOrder, Detach, Push, Watch]),
    ("sqlite",     Reach::Host,     2, &[Queue, HandOff, Permits, SpareTokens, OneTokenOrder, Detach, Push]),
    ("redis",      Reach::Network,  2, &[Queue, HandOff, Permits, SpareTokens, OneTokenOrder, Detach, Push, Watch, Durability]),
    ("redlock",    Reach::Network,  2, &[Queue, Detach]),
    ("postgres",   Reach::Network,  2, &[Queue, HandOff, Permits, SpareTokens, OneTokenOrder, Detach, Push]),
    ("mysql",      Reach::Network,  2, &[Queue, Permits, SpareTokens, OneTokenOrder, Detach]),
    ("etcd",       Reach::Network,  2, &[Queue, HandOff, Permits, SpareTokens, OneTokenOrder, Detach, Push, Watch]),
    ("zookeeper",  Reach::Network,  2, &[Queue, HandOff, Permits, SpareTokens, OneTokenOrder, Detach, Push, Watch]),
    ("kubernetes", Reach::Network, 10, &[Queue, HandOff, Permits, SpareTokens, OneTokenOrder, Detach, Watch]),
    ("objects",    Reach::Network, 10, &[Queue, HandOff, Permits, SpareTokens, Detach, KeepsFreeLocks]),
    // Its fixture combines two stores in memory.
    ("fallback",   Reach::Process,  2, &[Queue, HandOff, Permits, SpareTokens, OneTokenOrder, Push, Watch]),
];

/// A flag of [`Capabilities`], or support for [`Engine::watch`].
#[derive(Clone, Copy, PartialEq)]
enum Feature {
    Queue,
    HandOff,
    Permits,
    SpareTokens,
    OneTokenOrder,
    Detach,
    Push,
    Watch,
    Durability,
    KeepsFreeLocks,
}

/// Asserts that the engine of `store` has exactly the capabilities in its row of the table.
#[tokio::main(flavor = "current_thread")]
pub async fn assert_match_table(name: &str, store: &dyn Store) {
    let runtime = store.runtime();
    let info = ClientInfo::this_process(None);
    let open = |context| async move { Ok(store.connect(context).await) };
    let (engine, _) = Requester::open(runtime, runtime.random(), info, open)
        .await
        .unwrap();

    assert_eq!(engine.capabilities(), expected_capabilities(name));
    assert_eq!(
        supports_watch(&*engine).await,
        has_feature(name, Watch),
        "`watch` on {name}"
    );
}

/// An engine with `watch` reports at once that a free lock is not held as the caller believes.
async fn supports_watch(engine: &dyn Engine) -> bool {
    let name = ResourceName::new("followed").unwrap();
    let mut held = Inspection::free(name.clone());
    held.holders.push(ClaimInfo::default());
    held.holders[0].foreign = Some("another program".to_owned());

    match engine.watch(name.clone(), held).await {
        Err(error) if error.kind() == ErrorKind::Unsupported => false,
        result => {
            assert_eq!(result.unwrap(), Inspection::free(name));
            true
        }
    }
}

/// Returns true if `suite` sends any request to an engine with the table's capabilities for `name`.
pub fn applies(suite: Suite, name: &str) -> bool {
    let probe = Probe {
        capabilities: expected_capabilities(name),
        runtime: Runtime::with_thread("probe").unwrap(),
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();

    let outcome = catch_unwind(AssertUnwindSafe(|| runtime.block_on(suite(&probe))));

    probe.runtime.stop();
    outcome.is_err()
}

fn expected_capabilities(name: &str) -> Capabilities {
    let (name, reach, heartbeat_secs, _) = row(name);

    let mut expected = Capabilities::new(name, reach);
    expected.queue = has_feature(name, Queue);
    expected.hand_off = has_feature(name, HandOff);
    expected.permits = has_feature(name, Permits);
    expected.spare_tokens = has_feature(name, SpareTokens);
    expected.one_token_order = has_feature(name, OneTokenOrder);
    expected.detached_holds = has_feature(name, Detach);
    expected.push = has_feature(name, Push);
    expected.durability = has_feature(name, Durability);
    expected.keeps_free_locks = has_feature(name, KeepsFreeLocks);
    expected.max_heartbeat_interval = Duration::from_secs(heartbeat_secs);
    expected
}

fn has_feature(name: &str, feature: Feature) -> bool {
    let (.., features) = row(name);
    features.contains(&feature)
}

fn row(name: &str) -> (&'static str, Reach, u64, &'static [Feature]) {
    let row = TABLE.iter().find(|(engine, ..)| *engine == name);
    *row.unwrap_or_else(|| panic!("{name} is missing in the table of capabilities"))
}

/// A store and its engine, which ends a suite at its first request.
#[derive(Clone, Debug)]
struct Probe {
    capabilities: Capabilities,
    runtime: Runtime,
}

impl Store for Probe {
    fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    fn connect(&self, _: Context) -> Pending<'_, Arc<dyn Engine>> {
        Box::pin(async { Arc::new(self.clone()) as Arc<dyn Engine> })
    }
}

impl Engine for Probe {
    fn capabilities(&self) -> Capabilities {
        self.capabilities
    }

    fn send(&self, _: Request) -> Option<Reply> {
        end_suite()
    }

    fn inspect(&self, _: ResourceName, _: Instant) -> EngineFuture<Inspection> {
        end_suite()
    }

    fn list(&self, _: Instant) -> EngineFuture<Vec<Inspection>> {
        end_suite()
    }

    fn close(&self) -> EngineFuture<()> {
        end_suite()
    }
}

/// Unwinds like a panic, but prints nothing.
fn end_suite() -> ! {
    resume_unwind(Box::new(()))
}
