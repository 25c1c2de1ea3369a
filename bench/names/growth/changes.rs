//! The workloads, and the table of their results.

use std::time::{Duration, Instant};

use tiebeam_node::{Answer, ClusterChild, ClusterHandle, GenServer, Pid, Process, ReplyTo};
use tokio::task::JoinSet;

use crate::{Failure, TIMEOUT, members, processor_time};

const GROUP_SIZE: usize = 100;

/// Number of names that are registered a millisecond apart.
const SLOW_NAMES: usize = 500;

struct Idle;

impl GenServer for Idle {
    type Call = ();
    type Cast = ();
    type Reply = ();

    async fn handle_call(&mut self, (): (), _: &ReplyTo, _: &Process) -> Answer<()> {
        Answer::Reply(())
    }
}

/// Prints a table. One of three nodes makes the changes.
#[tokio::main]
pub(crate) async fn table() -> Result<(), Failure> {
    let (nodes, clusters): (Vec<_>, Vec<_>) = members(3).await?.into_iter().unzip();
    let (registry, groups) = (clusters[0].registry(), clusters[0].groups());
    let spawn =
        |count| -> Result<Vec<_>, _> { (0..count).map(|_| nodes[0].spawn_anonymous()).collect() };
    let pids = |processes: &[Process]| -> Vec<Pid> {
        processes
            .iter()
            .map(|process| process.pid().clone())
            .collect()
    };
    let has_names = |count| move |cluster: &ClusterHandle| cluster.registry().count() == count;

    println!("| change | count | callers | CPU time on all nodes, µs | per second |");
    println!("|---|--:|--:|--:|--:|");
    for (count, callers) in [(10_000, 1), (10_000, 16), (100_000, 1), (100_000, 16)] {
        let processes = spawn(count)?;
        let row = Row::begin(&clusters, count, callers)?;
        let register = |(number, pid): (usize, Pid)| {
            let registry = registry.clone();
            async move { Ok(registry.register(format!("name {number}"), &pid).await?) }
        };
        run(
            callers,
            pids(&processes).into_iter().enumerate().map(register),
        )
        .await?;
        row.end("register", has_names(count)).await?;

        let row = Row::begin(&clusters, count, 1)?;
        drop(processes);
        row.end("a holder exits", has_names(0)).await?;

        let processes = spawn(count)?;
        let row = Row::begin(&clusters, count, callers)?;
        let join = |(number, pid): (usize, Pid)| {
            let (groups, group) = (groups.clone(), number % (count / GROUP_SIZE));
            async move { Ok(groups.join(format!("group {group}"), &pid).await?) }
        };
        run(callers, pids(&processes).into_iter().enumerate().map(join)).await?;
        // Changes replicate in order.
        registry.register("last", processes[0].pid()).await?;
        row.end("join", has_names(1)).await?;

        let row = Row::begin(&clusters, count, 1)?;
        drop(processes);
        row.end("a member exits", |cluster| {
            cluster.groups().groups().is_empty()
        })
        .await?;
    }

    let processes = spawn(SLOW_NAMES)?;
    let row = Row::begin(&clusters, SLOW_NAMES, 1)?;
    for (number, process) in processes.iter().enumerate() {
        tokio::time::sleep(Duration::from_millis(1)).await;
        registry
            .register(format!("name {number}"), process.pid())
            .await?;
    }
    row.end("register, a millisecond apart", has_names(SLOW_NAMES))
        .await?;

    let supervisor = |cluster: &ClusterHandle| {
        let supervisor = cluster.dynamic_supervisor("bench").timeout(TIMEOUT);
        supervisor.factory("idle", |_: usize| Idle)
    };
    let _members: Vec<_> = clusters
        .iter()
        .map(|cluster| supervisor(cluster).start())
        .collect::<Result<_, _>>()?;
    let mut first = 0;
    for (label, count, callers) in [
        (None, 2_000, 16),
        (Some("start a child"), 1_000, 1),
        (Some("start a child"), 10_000, 16),
    ] {
        let row = Row::begin(&clusters, count, callers)?;
        let start = |id: usize| {
            let supervisor = supervisor(&clusters[0]);
            async move {
                supervisor
                    .start_child(id as u32, ClusterChild::new("idle", &id))
                    .await?;
                Ok(())
            }
        };
        run(callers, (first..first + count).map(start)).await?;
        first += count;
        // The first starts wait for the partitions to settle.
        if let Some(label) = label {
            row.end(label, |_| true).await?;
        }
    }
    std::process::exit(0)
}

/// Divides the operations among concurrent callers.
async fn run<F>(callers: usize, operations: impl Iterator<Item = F>) -> Result<(), Failure>
where
    F: Future<Output = Result<(), Failure>> + Send + 'static,
{
    let mut shares: Vec<Vec<F>> = (0..callers).map(|_| Vec::new()).collect();
    for (number, operation) in operations.enumerate() {
        shares[number % callers].push(operation);
    }
    let caller = |share: Vec<F>| async move {
        for operation in share {
            operation.await?;
        }
        Ok(())
    };
    let tasks: JoinSet<_> = shares.into_iter().map(caller).collect();
    tasks.join_all().await.into_iter().collect()
}

struct Row<'a> {
    clusters: &'a [ClusterHandle],
    count: usize,
    callers: usize,
    nanoseconds: u64,
    began: Instant,
}

impl<'a> Row<'a> {
    fn begin(clusters: &'a [ClusterHandle], count: usize, callers: usize) -> Result<Self, Failure> {
        Ok(Self {
            clusters,
            count,
            callers,
            nanoseconds: processor_time()?,
            began: Instant::now(),
        })
    }

    /// Prints the row once all nodes show the changes.
    async fn end(
        self,
        label: &str,
        is_done: impl Fn(&ClusterHandle) -> bool,
    ) -> Result<(), Failure> {
        while !self.clusters.iter().all(&is_done) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let (count, callers) = (self.count, self.callers);
        let time = processor_time()?.saturating_sub(self.nanoseconds) as f64 / 1e3 / count as f64;
        let rate = count as f64 / self.began.elapsed().as_secs_f64();
        println!("| {label} | {count} | {callers} | {time:.1} | {rate:.0} |");
        Ok(())
    }
}
