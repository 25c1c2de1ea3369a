defmodule Tiebeam.RustService.CallsTest do
  use ExUnit.Case, async: true

  import Support.Eventually

  alias __MODULE__.Service
  alias Support.Scratch
  alias Tiebeam.RustService.{Client, Contract, Definition, Error}

  Support.RustService.define(Service, threads: 2, max_calls: 8, timeout: 30_000)

  @traceparent "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"

  # Each test has its own instance: a cancelled call counts towards the limits until it returns.
  setup do
    start_supervised!(Service)
    :ok
  end

  describe "contract" do
    setup do
      code =
        Support.RustService.executable()
        |> Contract.read!()
        |> Contract.functions()
        |> Macro.to_string()

      %{code: String.replace(code, ~r/\s+/, "")}
    end

    test "generated functions have docs and specs", %{code: code} do
      for expected <- [
            ~S|@doc "Adds two integers.\n\n    add(2, 3)"|,
            "@spec add(a :: integer(), b :: integer()) :: integer()",
            "@spec parse(text :: String.t()) :: {:ok, integer()} | {:error, String.t()}",
            "@spec book(locked :: boolean()) :: :ok | {:error, String.t()}",
            "@spec length(in :: iodata(), arg2 :: {byte(), byte()}, end :: boolean())",
            "{:ok, %{total: non_neg_integer()}} | {:error, :empty | {:over_limit, non_neg_integer()}}",
            "@spec wait(witness :: pid(), file :: String.t()) :: :ok",
            "@spec count(pid :: pid()) :: Enumerable.t(non_neg_integer())",
            "@spec words(text :: String.t()) :: Enumerable.t(%{text: String.t()})",
            "@spec concat(first :: iodata(), rest :: [iodata()],",
            "@spec counter(value :: byte()) :: Tiebeam.RustService.Handle.t()",
            "The spec shows `Tree` as `term()`. Derive `Deserialize`"
          ] do
        assert code =~ String.replace(expected, " ", "")
      end

      refute code =~ "disabled"
      refute code =~ "new("
    end

    test "a missing executable raises a descriptive error" do
      assert_raise ArgumentError, ~r/no such file.*:tiebeam_services/, fn ->
        Contract.read!(Scratch.path())
      end
    end
  end

  test "values and results map to Elixir terms" do
    assert Service.add(2, 3) == 5
    assert Service.length(["a", ?b], {1, 2}, true) == 2
    large = {self(), :binary.copy("x", 3_000_000)}
    assert Service.echo(large) == large
    assert Service.invoice(%{items: [%{cents: 3}, [cents: 4]]}) == {:ok, %{total: 7}}
    assert Service.invoice(%{items: []}) == {:error, :empty}
    assert Service.invoice(%{items: [%{cents: 1000}]}) == {:error, {:over_limit, 1000}}
    assert Service.parse("x") == {:error, "invalid amount: invalid digit found in string"}
    assert Service.book(false) == :ok
    assert Service.book(true) == {:error, "the ledger is locked"}
    assert Process.info(self(), [:messages, :monitors]) == [messages: [], monitors: []]
  end

  test "errors name the invalid argument or option" do
    assert_raise ArgumentError,
                 ~r/invalid argument `order` of .*Service.invoice\/1: items\[1\].cents: /,
                 fn ->
                   Service.invoice(%{items: [%{cents: 1}, %{cents: -1}]})
                 end

    assert_raise ArgumentError, ~r/unknown option :timout/, fn -> Service.add(1, 2, timout: 1) end
  end

  test "arguments may be borrowed" do
    assert Service.join(["a", "b"], "-", "!") == "a-b!"
    assert Service.join(["a", "b"], nil, "") == "ab"
    assert Service.concat(<<255>>, ["a", [?b]], <<1, 2>>) == {<<255, "ab", 1, 2>>, {1, 2}}
    assert_raise ArgumentError, ~r/`text`.*not UTF-8/, fn -> Service.render(<<255>>, []) end
  end

  test "a keyword argument rejects unknown struct keys" do
    assert Service.render("a", uppercase: true, settings: [fee: 1]) == "A"
    assert Service.render("a", %{upcase: true, other: 1}) == "A"

    for options <- [[upcas: true], [:upcas], [settings: [fees: 1]], [timeout: 1]] do
      assert_raise ArgumentError,
                   ~r/`options` .*render\/2: unknown key :\w+; the keys are :/,
                   fn ->
                     Service.render("a", options, [])
                   end
    end
  end

  test "a map argument rejects a misspelt key" do
    for options <- [%{upcas: true, other: 1}, %{"upCase" => true}] do
      assert_raise ArgumentError, ~r/`options` .*render\/2: unknown field `\w+`, expected/, fn ->
        Service.render("a", options)
      end
    end
  end

  test "a misplaced call option raises" do
    for call <- [
          &Service.render("a", &1),
          &Service.add(1, &1)
        ] do
      assert_raise ArgumentError, ~r/:timeout is a call option/, fn ->
        call.(upcase: true, timeout: 100)
      end
    end

    assert Service.render("a", max_demand: 1) == "a"
  end

  test "an argument that is any term may be a keyword list" do
    assert Service.echo(timeout: 0, other: 1) == [timeout: 0, other: 1]
    assert Service.echo([timeout: 1], []) == [timeout: 1]
    assert Enum.take(Service.repeat(max_demand: 0), 1) == [[max_demand: 0]]
  end

  test "a method can be exported under another name" do
    assert Service.even?(2)
    refute function_exported?(Service, :is_even, 1)
  end

  test "an iterator is a lazy stream" do
    assert Enum.map(Service.words("a b\nc"), & &1.text) == ~w(a b c)
    assert Enum.take(Service.repeat(:a), 2) == [:a, :a]
    assert Enum.to_list(Service.read(Scratch.file("a\nb"))) == [ok: "a", ok: "b"]
    assert_raise Error, ~r/No such file/, fn -> Enum.to_list(Service.read(Scratch.path())) end
  end

  test "a panic or invalid result fails only its call" do
    os_pid = Tiebeam.RustService.os_pid(Service)
    assert_raise Error, ~r/Service.panic\/0 panicked: in a thread/, fn -> Service.panic() end

    assert %{reason: {:panic, "in task 7"}} =
             assert_raise(Error, fn -> Service.panic_async(7) end)

    assert %{reason: {:bad_reply, _}} = assert_raise(Error, fn -> Service.divide(1, 0) end)
    assert_raise Error, ~r/failed to reply: .*URI/, fn -> Service.incomplete() end
    assert Service.add(1, 1) == 2
    assert Tiebeam.RustService.os_pid(Service) == os_pid
  end

  test "oversized arguments and deep replies name the limit" do
    os_pid = Tiebeam.RustService.os_pid(Service)
    video = List.duplicate(:binary.copy("x", 1_000_000), 270)
    assert_raise Error, ~r/limit of 268431360 bytes/, fn -> Service.echo(video) end
    assert_raise Error, ~r/limit of 268431360 bytes/, fn -> Enum.to_list(Service.lines(video)) end
    assert [[_]] = Service.tree(1_024)

    for depth <- [1_025, 200_000],
        do: assert_raise(Error, ~r/limit of 1024 levels$/, fn -> Service.tree(depth) end)

    assert Tiebeam.RustService.os_pid(Service) == os_pid
  end

  test "a message to the caller arrives before the reply" do
    for message <- [:binary.copy("x", 3_000_000) | Enum.to_list(1..100)] do
      assert Service.notify(self(), message) == :ok
      assert_received ^message
    end
  end

  test "a fast method that blocks delays no others" do
    {test, file} = {self(), Scratch.path()}
    for _ <- 1..100, do: Service.block(spawn(fn -> :ok end), "/")
    call = Task.async(fn -> Service.block(test, file) end)
    assert_receive :started
    assert Service.add(2, 3) == 5
    File.touch!(file)
    assert Task.await(call, 30_000) == :ok
  end

  test "an undefined function is reported by name" do
    definition = Definition.new!(Service, otp_app: :tiebeam, crate: :test_service)

    for {function, arguments} <- [refund: [1], add: [1], count: [self()]] do
      assert_raise Error, ~r/Service.#{function}\/1 is not defined by the service on /, fn ->
        Client.call(definition, function, arguments, [], [])
      end
    end
  end

  for function <- [:wait, :block] do
    test "#{function} is cancelled when its caller times out" do
      # Under load, a call may be cancelled before it starts.
      eventually(fn ->
        call = fn -> Service.unquote(function)(self(), Scratch.path(), timeout: 80) end
        assert %{reason: :timeout} = assert_raise(Error, call)
        receive do: (:started -> true), after: (0 -> false)
      end)

      assert_receive :dropped
    end

    test "#{function} is cancelled when its caller exits" do
      {test, file} = {self(), Scratch.path()}
      caller = spawn(fn -> Service.unquote(function)(test, file, timeout: :infinity) end)
      assert_receive :started
      Process.exit(caller, :kill)
      assert_receive :dropped
    end
  end

  test "a blocking method is bounded and isolated" do
    {test, file} = {self(), Scratch.path()}

    calls =
      for _ <- 1..9 do
        Task.async(fn ->
          try do
            Service.block(test, file)
          rescue
            error in Error -> send(test, error.reason)
          end
        end)
      end

    assert_receive :overloaded
    for _ <- 1..2, do: assert_receive(:started)
    assert Service.add(2, 3) == 5
    refute_received :started
    File.touch!(file)
    assert calls |> Task.await_many(30_000) |> Enum.frequencies() == %{ok: 8, overloaded: 1}
  end

  describe "streams" do
    test "production is lazy, demand-driven and stops on halt" do
      stream = Service.count(self(), max_demand: 4)
      assert Service.add(1, 1) == 2
      refute_received :started

      assert Enum.take(stream, 100) == Enum.to_list(1..100)
      assert_receive :dropped
      assert_received {:produced, 100}
      refute_received {:produced, 105}
      refute_received {_alias, _tag, _items}
      assert stream |> Enum.zip([:a, :b]) == [{1, :a}, {2, :b}]
    end

    test "an iterator advances only as far as its consumer reads" do
      counter = Service.counter(0)
      stream = Service.advance(counter)
      assert Enum.take(stream, 10) == Enum.to_list(1..10)
      assert Enum.at(stream, 0) == 11
      assert Enum.find(stream, &(&1 == 100)) == 100
      assert stream |> Stream.chunk_every(2) |> Enum.take(2) == [[101, 102], [103, 104]]
      assert catch_throw(Enum.each(stream, &throw/1)) == 105
      assert Enum.take(stream, 1) == [106]
    end

    test "a stream is polled only as far as its consumer reads" do
      for stream <- [Service.count(self()), Service.count_ahead(self(), max_demand: 1)] do
        assert Enum.take(stream, 50) == Enum.to_list(1..50)
        assert_receive :dropped
        assert_received {:produced, 50}
        refute_received {:produced, 51}
      end
    end

    test "a consumer exit cancels the stream" do
      stream = Service.count_ahead(self())
      consumer = spawn(fn -> Enum.each(stream, fn _ -> Process.sleep(:infinity) end) end)
      assert_receive {:produced, 32}
      Process.exit(consumer, :kill)
      assert_receive :dropped
      refute_received {:produced, 33}
    end

    test "a stream neither scans nor fills its consumer's mailbox" do
      reductions = fn ->
        :erlang.garbage_collect()
        {:reductions, before} = Process.info(self(), :reductions)
        assert Enum.count(Service.numbers(50, "/", max_demand: 1)) == 50
        elem(Process.info(self(), :reductions), 1) - before
      end

      Process.flag(:message_queue_data, :off_heap)
      reductions.()
      for number <- 1..100_000, do: send(self(), number)
      assert reductions.() < 100_000

      for _item <- Service.numbers(1_000, "/"),
          do: assert(Process.info(self(), :message_queue_len) == {:message_queue_len, 100_000})
    end

    test "large arguments and items arrive whole, and structs are checked" do
      value = {%URI{}, :rand.bytes(1_000_000)}
      assert Enum.take(Service.repeat(value, max_demand: 2), 3) == [value, value, value]
      incomplete = Service.repeat(Map.delete(%URI{}, :host))
      assert_raise Error, ~r/lacks the fields/, fn -> Enum.take(incomplete, 1) end
    end

    test "items stay ordered across batches" do
      assert Enum.to_list(Service.numbers(30_000, "/")) == Enum.to_list(1..30_000)
    end

    test "items arrive before the producer blocks or panics" do
      file = Scratch.path()
      stream = Stream.each(Service.numbers(3, file), &(&1 == 3 and File.touch!(file)))
      assert Enum.to_list(stream) == [1, 2, 3]

      assert_raise Error, fn -> Enum.each(Service.lines("7\npanic"), &send(self(), &1)) end
      assert_received {:ok, 7}
    end

    test "completion and errors reach the consumer" do
      assert [{:ok, 1}, {:error, "invalid digit" <> _}] =
               Enum.to_list(Service.lines("1\nx", max_demand: 1))

      assert %{reason: {:error, "no lines"}} =
               assert_raise(Error, fn -> Enum.to_list(Service.lines("")) end)

      assert_raise Error, ~r/panicked/, fn -> Enum.to_list(Service.lines("1\npanic")) end
      assert_raise ArgumentError, ~r/`text`/, fn -> Enum.to_list(Service.lines(1)) end
    end
  end

  describe "logs and traces" do
    setup do: Support.ServiceLog.subscribe(Service)

    test "an event keeps its level, fields and metadata" do
      Logger.metadata(request_id: "r1", conn: %{large: true})
      assert Service.log("100%\r\npaid", traceparent: @traceparent) == @traceparent
      assert_receive {:logged, :warning, "100%\r\npaid", metadata}

      assert %{
               invoice: 7,
               attempt: 2,
               request_id: "r1",
               traceparent: @traceparent,
               rust_time: "noon"
             } = metadata

      assert %{rust_function: "log", target: "test_service"} = metadata
      assert to_string(metadata.file) =~ "test_service.rs"
      refute is_map_key(metadata, :conn)
      assert_receive {:logged, :info, "Tiebeam.RustService.CallsTest.Service: printed", _}

      Service.log(String.duplicate("é", 100_000))
      assert_receive {:logged, :warning, "é" <> rest, _}
      assert String.ends_with?(rest, "(truncated)")
      refute_received {:logged, :warning, _, %{request_id: "r1"}}
    end

    test "a panic is logged as an error" do
      assert_raise Error, fn -> Service.panic_async(9) end
      assert_receive {:logged, :error, "panicked at " <> _, %{rust_function: "panic_async"}}
    end

    test "the traceparent comes from Logger or OpenTelemetry metadata" do
      assert Service.log("") == nil

      Logger.metadata(
        otel_trace_id: ~c"0af7651916cd43dd8448eb211c80319c",
        otel_span_id: "b7ad6b7169203331"
      )

      assert Service.log("") == @traceparent
      other = String.replace(@traceparent, "00-0", "01-1") <> "-future"
      Logger.metadata(traceparent: other)
      assert Service.log("") == other
    end

    test "an invalid traceparent raises only as an option" do
      for invalid <- [
            "00-other",
            @traceparent <> "-more",
            String.upcase(@traceparent),
            String.replace(@traceparent, "00-", "ff-"),
            String.replace(@traceparent, ~r/\w/, "0")
          ] do
        assert_raise ArgumentError, ~r/:traceparent/, fn ->
          Service.log("", traceparent: invalid)
        end

        Logger.metadata(traceparent: invalid)
        assert Service.log("") == nil
      end
    end
  end
end
