# Deploys the releases of docs/changing_children.md, each from one node to the other.
defmodule ChangingChildrenTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, GuideTrees}
  alias Tiebeam.DynamicSupervisor
  alias Tiebeam.Plug.Health

  @moduletag :extended

  @cluster BeamMember.cluster()
  @supervisor {@cluster, "s"}

  setup do
    nodes = BeamMember.start_voters(2)

    for node <- nodes,
        do: Beam.on(node, Code, :put_compiler_option, [:ignore_module_conflict, true])

    %{nodes: nodes, page: File.read!("docs/changing_children.md")}
  end

  @tag :full
  test "a state with a version survives deploys and rollbacks", %{nodes: [a, b], page: page} do
    first = modules(page, "The first release")
    second = modules(page, "The next two releases")

    third =
      page
      |> String.replace("[{1, match.goals}]", "[{2, match}]")
      |> modules("The next two releases")

    start(a, first)
    {:ok, pid} = on(a, :start_child, [%{id: 1, start: {MyApp.Match, :start_link, [{1, 0}]}}])
    Beam.on(a, Agent, :update, [pid, Map, :put, [:goals, 3]])
    assert deploy(a, b, second) == %{goals: 3, fouls: 0}
    assert deploy(b, a, first) == %{goals: 3}
    assert deploy(a, b, second) == %{goals: 3, fouls: 0}
    assert deploy(b, a, third) == %{goals: 3, fouls: 0}
    Beam.on(a, Agent, :update, [on(a, :whereis, [1]), Map, :put, [:fouls, 2]])
    assert deploy(a, b, second) == %{goals: 3, fouls: 2}
  end

  test "an unreadable state stays until it is discarded", %{nodes: [a, b], page: page} do
    first = modules(page, "The first release")

    third =
      page
      |> String.replace("[{1, match.goals}]", "[{2, match}]")
      |> modules("The next two releases")

    start(a, third)
    {:ok, pid} = on(a, :start_child, [%{id: 1, start: {MyApp.Match, :start_link, [{1, 0}]}}])
    Beam.on(a, Agent, :update, [pid, Map, :put, [:goals, 3]])
    start(b, first)
    stop(a)
    eventually(fn -> check(b, "health") =~ "`tiebeam discard #{b.node} s 1`" end)
    assert on(b, :whereis, [1]) == nil

    assert on(b, :discard_state, [1]) == :ok
    pid = eventually(fn -> on(b, :whereis, [1]) end)
    assert Beam.on(b, :sys, :get_state, [pid]) == %{goals: 0}
    eventually(fn -> check(b, "health") == "ok\n" end)
  end

  test "a catch-all clause drops an unknown state", %{nodes: [a, b], page: page} do
    title = "A state that cannot be read"
    start(a, page |> String.replace("[{1, images}]", "[{2, images}]") |> modules(title))
    child = %{id: 1, start: {MyApp.Thumbnails, :start_link, [{1, %{logo: "png"}}]}}
    {:ok, _pid} = on(a, :start_child, [child])
    assert deploy(a, b, modules(page, title)) == %{}
  end

  test "a missing module fails /health until its delegate is deployed", %{
    nodes: [a, b],
    page: page
  } do
    [renamed, _delegate] = both = modules(page, "Renaming a module")
    start(a, both)
    {:ok, pid} = on(a, :start_child, [%{id: 1, start: {MyApp.Room, :start_link, [[]]}}])
    Beam.on(a, Agent, :update, [pid, Enum, :concat, [[:ada]]])
    stop(a)
    start(b, [renamed])

    for node <- [a, b], do: eventually(fn -> check(node, "health") =~ "code is missing" end)
    assert check(b, "serving") == "ok\n"
    status = Beam.on(b, Tiebeam.Status, :read, [@cluster, Health.init(cluster: @cluster)])
    text = IO.iodata_to_binary(Tiebeam.Status.Text.format(status, nil, %{}))
    assert text =~ ~r/^work +1 failing$/m
    assert text =~ ~r/^"s" +child +1 .*MyApp.Room.start_link\/1 is undefined/m

    assert deploy(b, a, both) == [:ada]
    eventually(fn -> check(b, "health") == "ok\n" end)
  end

  defp modules(page, title),
    do: Enum.find(GuideTrees.examples(page), &(&1.title == title)).modules

  defp on(node, function, arguments),
    do: Beam.on(node, DynamicSupervisor, function, [@supervisor | arguments])

  defp start(node, modules) do
    Beam.on(node, Code, :eval_quoted, [modules])

    {:ok, _} =
      Beam.start_child(node, {DynamicSupervisor, cluster: @cluster, name: "s", settle: 50})
  end

  defp stop(node), do: Beam.stop_child(node, {DynamicSupervisor, @cluster, "s"})

  # Returns the child's state on the new node.
  defp deploy(old, new, modules) do
    start(new, modules)
    stop(old)
    pid = eventually(fn -> (pid = on(new, :whereis, [1])) && node(pid) == new.node && pid end)
    Beam.on(new, :sys, :get_state, [pid])
  end

  defp check(node, path) do
    {_status, _type, body} =
      Beam.on(node, Health, :answer, [Health.init(cluster: @cluster), [path]])

    body
  end
end
