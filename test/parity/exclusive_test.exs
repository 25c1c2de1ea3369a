# One rule for every exclusive feature, with default options: after a split and its healing, one
# process is left, and the old one did no work once its successor had started.
defmodule Parity.ExclusiveTest do
  use Support.NodeCase, async: true

  import Support.Parity

  alias Support.Parity.Exclusive
  alias Tiebeam.{DynamicSupervisor, Registry, Test}

  @moduletag :extended

  # `:helper` is a process or task that the supervised child has started.
  @features [:name, :singleton, :pool, :ring, :supervisor, :helper, :lock]

  @starts %{
    beam: {Exclusive.Worker, :start_link, [:supervisor]},
    rust: {:factory, "worker", :supervisor}
  }

  for kind <- [:beam, :rust] do
    test "a #{kind} node that is cut off does no work beside its successor" do
      caller = start_caller(:default)
      old = start_callee(caller, unquote(kind), [:exclusive], timing: :default)
      child = %{id: 1, start: @starts[unquote(kind)]}

      await(fn ->
        assert {:ok, _pid} =
                 on(caller, DynamicSupervisor, :start_child, [{Parity, "supervisor"}, child])
      end)

      await_work(caller, old)
      # Only the other side is told to disconnect, which works for either kind of node.
      cut_off = %{caller | node: old.node, kind: :rust}
      Test.partition(caller, cut_off)

      # The successor could not start under a name that is still held.
      await(fn ->
        assert %{status: :dead} =
                 Enum.find(on(caller, Tiebeam, :members, [Parity]), &(&1.node == old.node))

        assert on(caller, Registry, :whereis, [Parity, "name", [scope: :strong]]) == nil
      end)

      new = start_callee(caller, unquote(kind), [:exclusive], timing: :default, cut_off: cut_off)
      await_work(caller, new)
      for %{kind: :beam} = node <- [caller, new], do: Test.heal([node, cut_off])

      each(@features, fn feature ->
        log = fn -> Enum.flat_map([old, new], &log(caller, &1, feature)) end

        await(fn ->
          before = log.()
          Process.sleep(200)
          holders = log.()
          assert [{working, _first, _last}] = holders -- before
          others = for {pid, _first, _last} <- holders, is_pid(pid) and pid != working, do: pid
          assert Enum.filter(others, &alive?(caller, &1)) == []
        end)

        holders = Enum.sort_by(log.(), &elem(&1, 1))
        assert length(holders) >= 2

        for [{_old, _first, last}, {_new, first, _last}] <-
              Enum.chunk_every(holders, 2, 1, :discard),
            do: assert(last < first, "two holders worked at once: #{inspect(holders)}")
      end)
    end
  end

  defp log(caller, callee, feature) do
    for {^feature, holder, first, last} <-
          on(caller, :erpc, :call, [callee.node, Exclusive, :log, []]),
        do: {holder, first, last}
  end

  defp await_work(caller, callee),
    do: each(@features, &await(fn -> assert log(caller, callee, &1) != [] end))

  defp alive?(caller, pid),
    do: on(caller, :erpc, :call, [node(pid), :erlang, :is_process_alive, [pid]])
end
