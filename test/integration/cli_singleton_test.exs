# `tiebeam drain` and `tiebeam stepdown --singleton` against BEAM members.
defmodule Integration.CliSingletonTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, Net, RustPeer}
  alias Tiebeam.Singleton

  @cluster BeamMember.cluster()

  test "drain lists the singletons that stay, and stepdown moves them" do
    [old, new] = BeamMember.start_voters(2)
    options = [cluster: @cluster, child: {Agent, &Map.new/0}]
    {:ok, _} = Beam.start_child(old, {Tiebeam.Pool, [name: "pool", replicas: 1] ++ options})

    for node <- [old, new], name <- [:strong, :eventual] do
      {:ok, _} =
        Beam.start_child(
          node,
          {Singleton, [name: name, consistency: name, settle: 200] ++ options}
        )

      await_owner(node, name, old)
    end

    assert {output, 0} = cli(~w(drain #{old.node}))

    for name <- [:strong, :eventual] do
      assert output =~ "singleton #{name} on #{old.node}: stays"

      assert cli(~w(stepdown #{new.node} --singleton #{name})) ==
               {"singleton #{name} on #{old.node}: stepped down\n", 0}

      await_owner(old, name, new)
    end

    assert {output, 0} = cli(~w(drain #{old.node}))
    refute output =~ "singleton"
    assert {output, 1} = cli(~w(stepdown #{old.node} --singleton other))
    assert output =~ "no active singleton other"
  end

  defp await_owner(observer, name, %{node: node}),
    do:
      eventually(fn ->
        match?({^node, _}, Beam.on(observer, Singleton, :owner, [{@cluster, name}]))
      end)

  defp cli(arguments),
    do:
      System.cmd(RustPeer.program(), arguments ++ ["--cookie", Net.cookie()],
        stderr_to_stdout: true
      )
end
