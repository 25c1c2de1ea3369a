//! GenStage.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use tiebeam_node::gen_stage::{Cancel, Consumer, Producer, StageError, SubscribeOptions};
use tiebeam_node::{Atom, Binary, Node, Pid, Process, Signal, SpawnError, Term, from_term};
use tokio::runtime::Runtime;
use tokio::sync::oneshot;

use super::beam::Beam;
use super::{config, free_port, message, pair, start, term, with_deadline};

/// Builds a message in GenStage's documented format: `{Kind, {From, Tag}, Content}`.
fn stage_message(kind: &'static str, from: &Pid, tag: &Term, content: &str) -> Term {
    let from = Term::tuple([Term::from(from), tag.clone()]);
    Term::tuple([Term::atom(kind), from, term(content)])
}

/// Receives messages until `count` events have arrived.
async fn events(consumer: &mut Process, count: usize) -> Vec<u64> {
    let mut all = Vec::new();
    while all.len() < count {
        let (kind, _, events): (Atom, Term, Vec<u64>) =
            from_term(&message(consumer).await).unwrap();
        assert_eq!(kind.as_str(), "$gen_consumer");
        all.extend(events);
    }
    all
}

/// The other node emulates a consumer.
#[tokio::test]
async fn producer_respects_demand() {
    let (a, b) = pair().await;
    let orders: Producer<u64> = a.gen_stage_producer("orders", 5).unwrap();
    let (sending, sent) = (orders.clone(), Arc::new(AtomicU64::new(0)));
    let count = Arc::clone(&sent);
    let sending = tokio::spawn(async move {
        for id in 0..30 {
            sending.send(&id).await.unwrap();
            count.fetch_add(1, Ordering::Relaxed);
        }
    });

    let mut consumer = b.spawn_anonymous().unwrap();
    let pid = consumer.pid().clone();
    let send = |tag: &Term, request: &str| {
        let message = stage_message("$gen_producer", &pid, tag, request);
        b.send(("orders", "a@127.0.0.1"), message).unwrap();
    };
    let cancelled = |tag: &Term, reason: &str| {
        let content = format!("{{cancel, {reason}}}");
        stage_message("$gen_consumer", orders.pid(), tag, &content)
    };
    let (one, two) = (Term::atom("one"), Term::from(2));
    send(&one, "{ask, 1}");
    let unknown = cancelled(&one, "unknown_subscription");
    assert_eq!(message(&mut consumer).await, unknown);

    send(&one, "{subscribe, nil, [{max_demand, 3}]}");
    send(&one, "{ask, 3}");
    assert_eq!(events(&mut consumer, 3).await, [0, 1, 2]);
    send(&one, "{ask, 4}");
    assert_eq!(events(&mut consumer, 4).await, [3, 4, 5, 6]);
    // The reply follows all earlier messages, which proves that the producer did not exceed demand.
    send(&one, "{subscribe, nil, []}");
    let duplicate = cancelled(&one, "duplicated_subscription");
    assert_eq!(message(&mut consumer).await, duplicate);
    // Five events wait in the buffer, and the producer holds the next one.
    assert!(sent.load(Ordering::Relaxed) <= 7 + 5 + 1);

    // A new subscription replaces the first.
    send(&two, "{subscribe, {one, moved}, []}");
    assert_eq!(message(&mut consumer).await, cancelled(&one, "moved"));
    consumer.monitor(orders.pid());
    send(&two, "{ask, 1000}");
    assert_eq!(events(&mut consumer, 23).await, (7..30).collect::<Vec<_>>());
    sending.await.unwrap();
    with_deadline(orders.finish()).await;
    match with_deadline(consumer.recv()).await {
        Some(Signal::Down { reason, .. }) => assert_eq!(reason, Term::atom("normal")),
        other => panic!("{other:?}"),
    }
    a.stop().await;
    b.stop().await;
}

/// An event that cannot be encoded fails at the sender, without affecting other events.
#[tokio::test]
async fn unencodable_event_fails_alone() {
    let (a, b) = pair().await;
    let readings: Producer<Term> = a.gen_stage_producer("readings", 5).unwrap();
    for (reading, is_sent) in [(1.0, true), (f64::NAN, false), (2.0, true)] {
        let sent = readings.send(&Term::from(reading)).await;
        assert_eq!(sent.is_ok(), is_sent, "{sent:?}");
    }
    let mut consumer = b.spawn_anonymous().unwrap();
    let tag = Term::atom("tag");
    for request in ["{subscribe, nil, []}", "{ask, 2}"] {
        let message = stage_message("$gen_producer", consumer.pid(), &tag, request);
        b.send(("readings", "a@127.0.0.1"), message).unwrap();
    }
    let events = stage_message("$gen_consumer", readings.pid(), &tag, "[1.0, 2.0]");
    assert_eq!(message(&mut consumer).await, events);
    a.stop().await;
    b.stop().await;
}

/// The other node emulates a producer.
#[tokio::test]
async fn consumer_replenishes_demand() {
    let (a, b) = pair().await;
    let mut counter = b.spawn("counter").unwrap();
    let options = SubscribeOptions::new()
        .max_demand(4)
        .option(Atom::of("partition"), 1);
    let mut numbers: Consumer<u64> = a
        .gen_stage_consumer(("counter", "b@127.0.0.1"), options)
        .unwrap();
    let subscribed: (Atom, (Pid, Term), Term) = from_term(&message(&mut counter).await).unwrap();
    let (_, (consumer, tag), request) = subscribed;
    let options = "[{max_demand, 4}, {min_demand, 2}, {cancel, permanent}, {partition, 1}]";
    assert_eq!(request, term(&format!("{{subscribe, nil, {options}}}")));
    let request_message = |request| stage_message("$gen_producer", &consumer, &tag, request);
    assert_eq!(message(&mut counter).await, request_message("{ask, 4}"));

    let send = |counter: &Process, content| {
        let message = stage_message("$gen_consumer", counter.pid(), &tag, content);
        counter.send(&consumer, message).unwrap();
    };
    send(&counter, "[0, 1]");
    send(&counter, "[two, 3]");
    assert_eq!(with_deadline(numbers.recv()).await, Ok(Some(0)));
    assert_eq!(with_deadline(numbers.recv()).await, Ok(Some(1)));
    assert_eq!(counter.try_recv().map(drop), None, "one event is handled");
    let other = with_deadline(numbers.recv()).await;
    assert!(matches!(other, Err(StageError::Misfit { .. })), "{other:?}");
    assert_eq!(message(&mut counter).await, request_message("{ask, 2}"));
    assert_eq!(with_deadline(numbers.recv()).await, Ok(Some(3)));

    numbers.cancel();
    assert_eq!(
        message(&mut counter).await,
        request_message("{cancel, normal}")
    );
    send(&counter, "[4]");
    send(&counter, "{cancel, normal}");
    assert_eq!(with_deadline(numbers.recv()).await, Ok(Some(4)));
    assert_eq!(with_deadline(numbers.recv()).await, Ok(None));

    a.stop().await;
    b.stop().await;
}

#[tokio::test]
async fn producer_exit_follows_cancel_mode() {
    let (a, b) = pair().await;
    let subscribe = |node: &Node, cancel, max| -> Result<Consumer<Term>, SpawnError> {
        let options = SubscribeOptions::new().cancel(cancel).max_demand(max);
        node.gen_stage_consumer(("counter", "b@127.0.0.1"), options)
    };
    for (cancel, reason, is_error) in [
        (Cancel::Permanent, "normal", true),
        (Cancel::Transient, "normal", false),
        (Cancel::Transient, "{shutdown, done}", false),
        (Cancel::Transient, "crashed", true),
        (Cancel::Temporary, "crashed", false),
    ] {
        let mut counter = b.spawn("counter").unwrap();
        let mut numbers = subscribe(&a, cancel, 10).unwrap();
        // The subscription and its first demand, which must not reach the next process of this
        // name.
        for _ in 0..2 {
            message(&mut counter).await;
        }
        counter.exit(term(reason));
        let end = if is_error {
            Err(StageError::Ended(term(reason)))
        } else {
            Ok(None)
        };
        assert_eq!(
            with_deadline(numbers.recv()).await,
            end,
            "{cancel:?}, {reason}"
        );
        assert_eq!(
            with_deadline(numbers.recv()).await,
            end,
            "{cancel:?}, {reason}"
        );
    }
    let mut numbers = subscribe(&a, Cancel::Permanent, 10).unwrap();
    let absent = with_deadline(numbers.recv()).await.unwrap_err();
    let text = "no such producer; start it first, and check its name";
    assert_eq!(absent.to_string(), text);
    let invalid = subscribe(&a, Cancel::Permanent, 0).unwrap_err();
    let text = "min_demand (0) must be below max_demand (0)";
    assert_eq!(invalid.to_string(), text);
    a.stop().await;
    b.stop().await;
}

#[tokio::test]
#[ignore = "needs the Hex package gen_stage"]
async fn package_gen_stage_interoperates() {
    let beam = Beam::with("gen_stage").await;
    // Rust to Elixir.
    let orders: Producer<i64> = beam.node.gen_stage_producer("orders", 10).unwrap();
    let sum = beam.eval(
        "GenStage.stream([{{:orders, rust}, max_demand: 7, cancel: :transient}]) |> Enum.sum()",
    );
    let send = async {
        for id in 1..=1_000 {
            orders.send(&id).await.unwrap();
        }
        orders.finish().await;
    };
    let (sum, ()) = tokio::join!(sum, with_deadline(send));
    assert_eq!(sum, Term::from(500_500));

    // Elixir to Rust.
    let start = "spawn(fn ->
       {:ok, _} = GenStage.from_enumerable(1..1_000, name: :counter)
       send({:probe, rust}, :ready)
       Process.sleep(:infinity)
     end)";
    let mut probe = beam.node.spawn("probe").unwrap();
    beam.eval(start).await;
    assert_eq!(message(&mut probe).await, Term::atom("ready"));
    let options = SubscribeOptions::new()
        .max_demand(10)
        .cancel(Cancel::Transient);
    let counter = ("counter", "beam@127.0.0.1");
    let mut numbers: Consumer<i64> = beam.node.gen_stage_consumer(counter, options).unwrap();
    let mut sum = 0;
    while let Some(number) = with_deadline(numbers.recv()).await.unwrap() {
        sum += number;
    }
    assert_eq!(sum, 500_500);
    beam.node.stop().await;
}

async fn load_broadway_producer(beam: &Beam) {
    for file in ["broadway_producer/subscription.ex", "broadway_producer.ex"] {
        let path = format!("{}/../../lib/tiebeam/{file}", env!("CARGO_MANIFEST_DIR"));
        beam.eval(&format!("Code.require_file({path:?}); :ok"))
            .await;
    }
}

/// Returns the guide's code block that starts with `module`.
fn guide(module: &str) -> &'static str {
    let guide = include_str!("../../../src/guide/gen_stage.md");
    let first = format!("```elixir\ndefmodule {module} do");
    let (_, block) = guide.split_once(&first).expect("a block in the guide");
    let length = block.find("```").expect("the end of the block");
    let start = guide.len() - block.len() - first.len() + "```elixir\n".len();
    &guide[start..guide.len() - block.len() + length]
}

#[tokio::test]
#[ignore = "needs the Hex package gen_stage"]
async fn package_elixir_consumer_survives_producer_exit() {
    let beam = Beam::with("gen_stage").await;
    let mut shop = beam.node.spawn("shop").unwrap();
    let shop_code = "defmodule MyApp.Shop do
       def ship(id), do: send({:shop, :\"rust@127.0.0.1\"}, id)
     end";
    beam.eval(shop_code).await;
    beam.eval(guide("MyApp.Orders")).await;
    let start = "spawn(fn -> {:ok, _} = MyApp.Orders.start_link([]); Process.sleep(:infinity) end)";
    beam.eval(start).await;
    for id in 0..2 {
        let orders: Producer<i64> = beam.node.gen_stage_producer("orders", 1).unwrap();
        orders.send(&id).await.unwrap();
        assert_eq!(message(&mut shop).await, Term::from(id));
        beam.node.send_exit(orders.pid(), Term::atom("kill"));
        let end = StageError::Ended(Term::atom("killed"));
        while with_deadline(orders.send(&9)).await != Err(end.clone()) {}
    }
    beam.node.stop().await;
}

#[tokio::test]
#[ignore = "needs the Hex package broadway"]
async fn package_broadway_consumes_rust_events() {
    let beam = Beam::with("broadway").await;
    let mut probe = beam.node.spawn("probe").unwrap();
    let start = "defmodule MyApp.Pipeline do
       use Broadway
       def handle_message(_, message, _) do
         send({:probe, :\"rust@127.0.0.1\"}, message.data)
         message
       end
     end
     spawn(fn ->
       {:ok, _} = Broadway.start_link(MyApp.Pipeline,
         name: MyApp.Pipeline,
         producer: [module: {Tiebeam.BroadwayProducer, from: {:orders, rust}}],
         processors: [default: [concurrency: 2, max_demand: 10]])
       Process.sleep(:infinity)
     end)";
    load_broadway_producer(&beam).await;
    beam.eval(start).await;
    let orders: Producer<i64> = beam.node.gen_stage_producer("orders", 1).unwrap();
    let send = async {
        for id in 0..100 {
            orders.send(&id).await.unwrap();
        }
        orders.finish().await;
    };
    with_deadline(send).await;
    let mut ids = Vec::new();
    while ids.len() < 100 {
        ids.push(from_term::<i64>(&message(&mut probe).await).unwrap());
    }
    ids.sort_unstable();
    assert_eq!(ids, (0..100).collect::<Vec<_>>());
    beam.node.stop().await;
}

#[tokio::test]
#[ignore = "needs the Hex package broadway"]
async fn package_broadway_drains_without_loss() {
    let beam = Beam::with("broadway").await;
    let mut probe = beam.node.spawn("probe").unwrap();
    load_broadway_producer(&beam).await;
    let orders: Producer<i64> = beam.node.gen_stage_producer("orders", 100).unwrap();
    let sending = tokio::spawn(async move {
        for id in 0.. {
            orders.send(&id).await.unwrap();
        }
    });
    let restarts = "defmodule MyApp.Pipeline do
       use Broadway
       def handle_message(_, message, test), do: tap(message, &send(test, &1.data))
     end
     for _ <- 1..20 do
       {:ok, _} = Broadway.start_link(MyApp.Pipeline,
         name: MyApp.Pipeline,
         context: self(),
         producer: [module: {Tiebeam.BroadwayProducer, from: {:orders, rust}}],
         processors: [default: [concurrency: 2, max_demand: 10]])
       receive do: (id when is_integer(id) -> send({:probe, rust}, id))
       :ok = Broadway.stop(MyApp.Pipeline)
       Stream.repeatedly(fn -> receive do id when is_integer(id) -> id after 0 -> nil end end)
       |> Stream.take_while(& &1)
       |> Enum.each(&send({:probe, rust}, &1))
     end
     :ok";
    beam.eval(restarts).await;
    sending.abort();
    let mut ids = Vec::new();
    while beam.node.mailbox_len(probe.pid()) != Some(0) {
        ids.push(from_term::<usize>(&message(&mut probe).await).unwrap());
    }
    ids.sort_unstable();
    assert!(ids.len() >= 20);
    assert_eq!(ids, (0..ids.len()).collect::<Vec<_>>());
}

#[tokio::test]
async fn consumer_drains_exited_local_producer() {
    let (a, b) = pair().await;
    let orders: Producer<u64> = a.gen_stage_producer("orders", 1).unwrap();
    let options = SubscribeOptions::new()
        .max_demand(10)
        .min_demand(9)
        .cancel(Cancel::Transient);
    let mut numbers: Consumer<u64> = a.gen_stage_consumer("orders", options).unwrap();
    for id in 0..10 {
        orders.send(&id).await.unwrap();
    }
    with_deadline(orders.finish()).await;
    for id in 0..10 {
        assert_eq!(with_deadline(numbers.recv()).await, Ok(Some(id)));
    }
    assert_eq!(with_deadline(numbers.recv()).await, Ok(None));

    // The node stops before this event is consumed.
    let orders: Producer<u64> = a.gen_stage_producer("orders", 1).unwrap();
    orders.send(&10).await.unwrap();
    with_deadline(async { tokio::join!(orders.finish(), a.stop()) }).await;
    b.stop().await;
}

/// Together, the events exceed the maximum message size.
#[tokio::test]
async fn large_batches_are_split() {
    let (a, b) = pair().await;
    let pages: Producer<Binary> = a.gen_stage_producer("pages", 300).unwrap();
    let page = Binary::from(vec![0; 1 << 20]);
    for _ in 0..300 {
        pages.send(&page).await.unwrap();
    }
    let from = ("pages", "a@127.0.0.1");
    let mut read: Consumer<Binary> = b.gen_stage_consumer(from, SubscribeOptions::new()).unwrap();
    for _ in 0..300 {
        assert!(with_deadline(read.recv()).await.unwrap().is_some());
    }
    a.stop().await;
    b.stop().await;
}

/// The events exceed what the kernel buffers for an exiting application.
#[tokio::test]
async fn finish_flushes_events_before_exit() {
    let epmd = free_port();
    let b = start("b", epmd).await;
    let (ready, started) = oneshot::channel();
    let app = thread::spawn(move || {
        let app = async {
            let a = start("a", epmd).await;
            let pages: Producer<Binary> = a.gen_stage_producer("pages", 4).unwrap();
            ready.send(()).unwrap();
            let page = Binary::from(vec![0; 16 << 20]);
            for _ in 0..4 {
                pages.send(&page).await.unwrap();
            }
            pages.finish().await;
        };
        Runtime::new().unwrap().block_on(app);
    });
    with_deadline(started).await.unwrap();
    let (from, options) = (
        ("pages", "a@127.0.0.1"),
        SubscribeOptions::new().cancel(Cancel::Transient),
    );
    let mut read: Consumer<Binary> = b.gen_stage_consumer(from, options).unwrap();
    for _ in 0..4 {
        assert!(with_deadline(read.recv()).await.unwrap().is_some());
    }
    // The producer exited normally before its node stopped.
    assert_eq!(with_deadline(read.recv()).await, Ok(None));
    app.join().unwrap();
    b.stop().await;
}

/// The send queue to the producer's node is full, so sending the demand fails at first.
#[tokio::test]
async fn consumer_retries_demand_after_backpressure() {
    let epmd = free_port();
    let b = start("b", epmd).await;
    // `global` would disconnect a node that it cannot write to.
    let mut config = config("a", epmd).connect_all(false);
    config.limits.send_queue = 12 << 20;
    let a = Node::start(config).await.unwrap();
    let numbers: Producer<u64> = b.gen_stage_producer("numbers", 2).unwrap();
    for number in 0..2 {
        numbers.send(&number).await.unwrap();
    }
    let options = SubscribeOptions::new().max_demand(1);
    let from = ("numbers", "b@127.0.0.1");
    let mut read: Consumer<u64> = a.gen_stage_consumer(from, options).unwrap();
    assert_eq!(with_deadline(read.recv()).await, Ok(Some(0)));
    let _sink = b.spawn("sink").unwrap();
    let page = Binary::from(vec![0; 16 << 20]);
    a.send(("sink", "b@127.0.0.1"), page).unwrap();
    assert_eq!(with_deadline(read.recv()).await, Ok(Some(1)));
    a.stop().await;
    b.stop().await;
}

#[tokio::test]
async fn oversized_batch_fails_the_consumer() {
    let (a, b) = pair().await;
    let mut producer = a.spawn("blobs").unwrap();
    let options = SubscribeOptions::new().cancel(Cancel::Temporary);
    let mut blobs: Consumer<Binary> = b
        .gen_stage_consumer(("blobs", "a@127.0.0.1"), options)
        .unwrap();
    let (_, (consumer, tag), _): (Atom, (Pid, Term), Term) =
        from_term(&message(&mut producer).await).unwrap();
    let _demand = message(&mut producer).await;
    for size in [1, 257 << 20] {
        let from = Term::tuple([producer.pid().into(), tag.clone()]);
        let events = Term::list([Term::Binary(vec![0; size].into())]);
        producer
            .send(
                &consumer,
                Term::tuple([Term::atom("$gen_consumer"), from, events]),
            )
            .unwrap();
    }
    assert_eq!(with_deadline(blobs.recv()).await.unwrap().unwrap().len(), 1);
    for _ in 0..2 {
        assert!(matches!(
            with_deadline(blobs.recv()).await,
            Err(StageError::Oversized(_))
        ));
    }
    let cancel = stage_message("$gen_producer", &consumer, &tag, "{cancel, normal}");
    assert_eq!(message(&mut producer).await, cancel);
}
