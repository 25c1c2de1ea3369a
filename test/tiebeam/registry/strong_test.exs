# Strong names on real nodes, through boots and pauses.
defmodule Tiebeam.Registry.StrongTest do
  use ExUnit.Case

  import Tiebeam.Test, except: [eventually: 1]

  alias Support.{Account, Holder}
  alias Tiebeam.Registry

  @moduletag :extended

  @cluster Test.Cluster

  defp eventually(fun), do: eventually(fun, within: 60_000)
  defp via(name), do: {:via, Registry, {@cluster, :strong, name, nil, on_conflict: :exit}}
  defp whereis(node, name), do: call(node, Registry, :whereis, [@cluster, name, [scope: :strong]])
  defp events(node, pid), do: Enum.map(call(node, Holder, :events, [pid]), &elem(&1, 0))
  defp alive?(node, pid), do: call(node, Process, :alive?, [pid])

  defp start_accounts(node, names),
    do: start_child(node, %{id: names, start: {Account, :start_supervisor, [names]}})

  defp start_notified(node, name) do
    pid = call(node, Holder, :start_async, [Function, :identity, [nil]])
    :ok = call(node, Registry, :register, [@cluster, name, pid, nil, [scope: :strong]])
    pid
  end

  defp start_nodes do
    options = [voters: :all, evict: false, session_ttl: 3_000]
    start_cluster(3, name: @cluster, options: options)
  end

  test "names outlive a loss of quorum, unless they are unregistered" do
    [node | others] = start_nodes()
    start_accounts(node, [via("guarded")])
    guarded = whereis(node, "guarded")
    [notified, unregistered] = for name <- ["kept", "gone"], do: start_notified(node, name)

    Enum.each(others, &pause_node/1)
    eventually(fn -> events(node, notified) == [:lost] and events(node, unregistered) != [] end)
    eventually(fn -> :suspended in elem(call(node, :sys, :get_status, [guarded]), 3) end)
    assert whereis(node, "kept") == nil
    call(node, Registry, :unregister, [@cluster, "gone", [scope: :strong]])
    Enum.each(others, &resume_node/1)

    for observer <- [node | others] do
      eventually(fn ->
        Enum.map(["guarded", "kept", "gone"], &whereis(observer, &1)) == [guarded, notified, nil]
      end)
    end

    eventually(fn -> List.last(events(node, notified)) == :resumed end)
    eventually(fn -> :running in elem(call(node, :sys, :get_status, [guarded]), 3) end)
    assert events(node, unregistered) == [:lost]
  end

  test "a paused node keeps only the names that nobody took" do
    [node, other, _third] = start_nodes()
    supervisor = start_accounts(node, [via("kept"), via("taken")])
    [kept, taken] = for name <- ["kept", "taken"], do: whereis(node, name)
    eventually(fn -> whereis(other, "taken") == taken end)

    pause_node(node)
    eventually(fn -> whereis(other, "taken") == nil end)
    start_accounts(other, [via("taken")])
    resume_node(node)

    eventually(fn -> whereis(other, "kept") == kept and not alive?(node, taken) end)
    eventually(fn -> whereis(node, "taken") == whereis(other, "taken") end)
    assert alive?(node, supervisor)
  end

  test "a start waits for the bootstrap" do
    first = start_node(children: [{Tiebeam, name: @cluster, expect: 2, profile: :fast}])
    observer = call(first, Holder, :start_async, [Account, :start_link, [{via("late"), nil}]])
    # This fails no sooner than the start's first attempt.
    init = call(first, Process, :whereis, [:init])

    assert {:error, {:not_founded, _missing}} =
             call(first, Registry, :register, [@cluster, "x", init, nil, [scope: :strong]])

    start_node(
      children: [{Tiebeam, name: @cluster, expect: 2, profile: :fast, join: [first.node]}]
    )

    assert {:ok, pid} = call(first, Holder, :result, [observer], 60_000)
    assert whereis(first, "late") == pid
  end
end
