defmodule Tiebeam.RustService.RowsTest do
  use ExUnit.Case, async: true

  import Support.Eventually

  alias __MODULE__.Service
  alias Tiebeam.RustService.{Contract, Handle, Rows, Server}
  alias Tiebeam.RustService.Channel.Frame
  alias Tiebeam.RustService.Client.{Call, Request}
  alias Tiebeam.RustService.Router.Route
  alias Tiebeam.RustService.Rows.Compiler

  @executable Path.join(Path.dirname(Support.RustService.executable()), "test_structs")
  Support.RustService.define(Service, executable: @executable, threads: 1, timeout: 30_000)

  @line %{sku: "tea", n: 1}
  @point %{__struct__: Shop.Point, x: 1, y: 2, z: 3}

  # What `@line` is in a request and in a reply, and an escape.
  @lookalikes [{"tea", 1}, [{"tea", 1}], [{"tea", 1} | 1], [:a | 0], {[[{} | 2]]}, %{a: [1 | 0]}]
  @terms [nil, :null, :a, 7, -1, 0.5, "x", [], [1.5], {}, %{}, @line, {:line, "tea", 1}] ++
           [~D[2024-02-29], %{__struct__: Date} | @lookalikes]

  setup_all do
    start_supervised!(Service)
    %{route: Server.instance(Service)}
  end

  test "structs travel as rows in both directions", %{route: route} do
    assert Rows.pack(route, :points, [[@point]]) == [[{1, 2, 3}]]

    assert exchange(route, {:rows, :both}, :points, [[{1, 2, 3}]]) ==
             {:ok, [[{1, 2, 3} | 1]], [], [{[Shop.Point], [:x, :y, :z], []}]}

    assert Service.points([@point]) == [@point]
    assert exchange(route, {:rows, :both}, :points, [[]]) == {:ok, [], []}
  end

  # `mix test --seed` replays a run.
  test "random arguments give the values and errors of maps", %{route: route} do
    for _run <- 1..100 do
      valid = [[order([order([])]), order([])], Enum.random([nil, @line])]
      assert {:ok, _reply} = same(route, :orders, valid)

      for faults <- 1..3 do
        arguments =
          Enum.reduce(1..faults, valid, fn _, [orders, line] -> [damage(orders), line] end)

        result = same(route, :orders, arguments)

        # Valid rows need no second request.
        if rows = match?({:ok, _reply}, result) && Rows.pack(route, :orders, arguments),
          do: assert(elem(exchange(route, {:rows, :both}, :orders, rows), 0) == :ok)
      end
    end
  end

  test "an invalid struct does not wait for later calls", %{route: route} do
    first_gate = Support.Scratch.path()
    later_gate = Support.Scratch.path()
    invalid = fn -> catch_error(Service.wait(%{@line | n: "1"}, first_gate)) end
    calls = [fn -> Service.wait(@line, first_gate) end, invalid]
    calls = calls ++ [fn -> Service.wait(@line, later_gate) end]

    [first, invalid, later] =
      for {call, count} <- Enum.with_index(calls, 1) do
        task = Task.async(call)
        eventually(fn -> map_size(:sys.get_state(route.channel).channel.calls) == count end)
        task
      end

    File.touch!(first_gate)
    error = Task.await(invalid, 60_000)
    File.touch!(later_gate)
    assert %ArgumentError{message: "invalid argument `line`" <> _} = error
    assert Task.await_many([first, later], 30_000) == [@line, @line]
  end

  test "a caller's tuple is never read as a row", %{route: route} do
    {order, row} = {order([]), {"tea", 1}}
    [[order_row], nil] = Rows.pack(route, :orders, [[order], nil])

    for {key, value} <- [
          first: row,
          lines: [[@line, row]],
          lines: [MapSet.new([row])],
          lines: [[@line | row]],
          lines: {[row]},
          pair: {row, []},
          by_name: %{"a" => row},
          event: %{t: :moved, c: %{line: row}},
          children: [order_row]
        ],
        forged = %{order | key => value},
        form <- [forged, Map.put(forged, :more, 1), Map.to_list(forged)] do
      assert {:failed, {:bad_argument, "orders", _}} = same(route, :orders, [[order, form], nil])
    end

    assert {:failed, {:bad_argument, "line", _}} = same(route, :orders, [[order], row])
    assert {:ok, _reply} = same(route, :orders, [[order], {:line, "tea", 1}])
  end

  test "a term in a reply is never read as a row", %{route: route} do
    for any <- @lookalikes, before <- [nil, any] do
      assert {:ok, {^before, _views, ^any}} = same(route, :views, [before, @line, any])
      assert {:ok, [_empty, %{a: ^any} | _rest]} = same(route, :sparse, [any])
    end
  end

  test "structs in a list arrive whatever it begins with" do
    for first <- [nil, 1, -1, 2 ** 70, 2 ** 3_000, 0.5, "x", <<1::1>>, [1], {1}],
        any <- [1 | @lookalikes],
        do: assert(Service.mixed(first, @line, any) == {@line, [first, @line, any], @line})
  end

  test "a field that ignores an error shifts no values", %{route: route} do
    for tip <- [{7}, {7, 8}, [700, 800], %{7 => 8} | @terms],
        value = %{tip: tip, amount: 100, count: 2},
        arguments <- [[[], value], [[value], nil], [[value, value], value]] do
      with {:ok, values} <- same(route, :lenient, arguments),
           do: assert(Enum.all?(values, &match?(%{amount: 100, count: 2}, &1)))
    end
  end

  test "the deepest structs of a large type travel as maps", %{route: route} do
    tree = Enum.reduce(1..3, @point, fn _, it -> %{a: it, b: it, c: it, d: it} end)
    rows = Enum.reduce(1..3, @point, fn _, it -> {it, it, it, it} end)
    assert Rows.pack(route, :tree, [tree]) == [rows]
    assert elem(exchange(route, {:rows, :both}, :tree, [rows]), 0) == :ok
    assert same(route, :tree, [tree]) == {:ok, tree}
  end

  test "the number of shapes is limited", %{route: route} do
    assert {:ok, structs, [], shapes} = exchange(route, {:rows, :reply}, :sparse, [1])
    assert {length(shapes), Enum.count(structs, &is_map/1)} == {32, 32}
  end

  test "invalid replies fail as with maps", %{route: route} do
    for {function, argument, text} <- [
          {:duplicate, @line, "duplicate map key"},
          {:incomplete, 1, "%URI{} lacks the fields"},
          {:incomplete, 0, "non-finite float"}
        ] do
      for result <- in_both_formats(route, function, [argument]) do
        assert {:failed, {:bad_reply, message}} = result
        assert message =~ text
      end
    end
  end

  test "handles in rows are adopted and checked", %{route: route} do
    assert [%{handle: %Handle{guard: guard} = handle}] = held = Service.hold(4)
    assert is_reference(guard)
    assert Service.sum(held) == 8
    Handle.close(handle)
    assert same(route, :sum, [held]) == {:failed, {:bad_handle, :closed}}
    assert {:failed, _reason} = same(route, :sum, [[%{handle: handle, value: -1}]])
  end

  test "a module from a stale contract, or none, gets the same values", %{route: route} do
    {[points], others} =
      Enum.split_with(Contract.read!(@executable).functions, &(&1.name == :points))

    for keys <- [[:z, :y, :x], [:x, :y], [:w, :x, :y, :z], [:w, :y, :z]] do
      plan = {1, [Shop.Point], Enum.map(keys, &{&1, nil})}
      functions = [%{points | plans: [plan], shapes: [{[Shop.Point], keys}]} | others]
      module = Module.concat(__MODULE__, Enum.join(keys))
      Module.create(module, Compiler.definitions(functions), Macro.Env.location(__ENV__))
      route = %{route | service: module}

      assert same(route, :points, [[@point]]) == {:ok, [@point]}
      same(route, :points, [[Map.take(Map.put(@point, :w, 0), [:__struct__ | keys])]])
    end

    assert same(%{route | service: Unloaded}, :points, [[@point]]) == {:ok, [@point]}
  end

  test "the recorded calls of the current release get the recorded replies" do
    service = __MODULE__.Recorded
    Support.RustService.define(service)
    start_supervised!(service)
    {:ok, [_ | _] = calls} = :file.consult("test/fixture/service_calls_7.terms")

    for {function, request, reply} <- calls,
        do: assert(send_frame(Server.instance(service), function, request) == reply)
  end

  # Makes a call on the channel, and in the format of calls between nodes, which has no rows.
  defp in_both_formats(route, function, arguments) do
    request = Request.new!(Service.__service__(), function, arguments, [], [])

    for route <- [route, %Route{dispatcher: route.channel}],
        do: Call.run(route, request, :infinity)
  end

  defp same(route, function, arguments) do
    [rows, maps] = in_both_formats(route, function, arguments)
    assert {arguments, rows} === {arguments, maps}
    rows
  end

  defp exchange(route, kind, function, arguments) do
    request = List.to_tuple([function, self(), %{} | arguments])
    {frame, _size} = Frame.encode(kind, System.unique_integer([:positive]), request)
    reply = send_frame(route, function, IO.iodata_to_binary(frame))
    reply |> :erlang.binary_to_term() |> Tuple.delete_at(0)
  end

  defp send_frame(route, function, <<_kind, id::64, size::32, _term::binary>> = frame) do
    alias = :erlang.alias([:reply])
    send(route.channel, {:request, id, {alias, self(), function}, {[frame], size}})
    assert_receive {^alias, :encoded, reply}, 30_000
    reply
  end

  defp order(children) do
    %{
      __struct__: Shop.Order,
      id: Enum.random([nil, 1, 70_000]),
      first: Enum.random([nil, @line]),
      lines: Enum.take_random([[], [@line, nil], [%{@line | n: 2}]], 2),
      any: Enum.random([1, @line | @lookalikes]),
      name: Enum.random([nil, :null, :a]),
      day: ~D[2024-02-29],
      total: %{__struct__: Decimal, sign: 1, coef: Enum.random([1_999, :inf]), exp: -2},
      pair: {@line, [0.5, 1]},
      by_name: %{"a" => @line},
      flat: Map.put(@line, :any, Enum.random(@lookalikes)),
      either: Enum.random([@line, :a, 7]),
      event: Enum.random([%{t: :added, c: @line}, %{t: :moved, c: %{line: @line}}]),
      tagged: %{__struct__: Shop.Tagged, rank: Enum.random([nil, 2])},
      children: children
    }
  end

  # Changes one part of a term.
  defp damage(map) when map_size(map) > 0 do
    {key, value} = Enum.random(Map.to_list(map))

    case :rand.uniform(16) do
      1 -> Map.delete(map, key)
      2 -> Map.put(map, "#{key}", value)
      3 -> Map.put(map, :more, value)
      4 -> [{key, damage(value)} | Map.to_list(map)]
      5 -> Enum.random(@terms)
      _ -> %{map | key => damage(value)}
    end
  end

  defp damage(list) when length(list) > 0 do
    if :rand.uniform(12) == 1,
      do: list ++ Enum.random(@terms),
      else: List.update_at(list, :rand.uniform(length(list)) - 1, &damage/1)
  end

  defp damage({left, right}), do: Enum.random([{damage(left), right}, {left, damage(right)}])
  defp damage(_other), do: Enum.random(@terms)
end
