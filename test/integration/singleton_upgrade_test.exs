# Eventual singletons beside a Rust node of 0.2.0-i, which `bin/test upgrade` builds. It ranks nodes
# by another key than the BEAM does.
defmodule Integration.SingletonUpgradeTest do
  use Support.NodeCase

  alias Support.{Beam, BeamMember, Net, OsProcess, RustMember, RustPeer}
  alias Tiebeam.{Group, Placement, Singleton}

  @moduletag :upgrade
  @cluster BeamMember.cluster()
  @names for n <- 1..20, do: "poller#{n}"
  @deadline 60_000

  for beam_standbys <- 0..1 do
    test "no singleton is lost to an old Rust standby beside #{beam_standbys} in Elixir" do
      observer = BeamMember.start(Net.name("o"), [])
      start = &BeamMember.start(Net.name(&1), join: [observer.node])
      first = stand_by(start.("f"))
      await_running(observer, @names)

      beams = for _ <- 1..unquote(beam_standbys)//1, do: stand_by(start.("b"))
      old = start_rust(observer, Path.expand("_build/upgrade/0d8b5fa/tiebeam"))
      new = start_rust(observer, RustPeer.program())
      standbys = Enum.map([old, new | beams], & &1.node)
      await_settled(observer, [first.node | standbys])

      # These are the singletons that a cluster of 0.2.0-i would run.
      claimed =
        for name <- @names,
            hd(Placement.rank({:singleton, name}, standbys)) in [old.node, new.node] or
              hd(Placement.rank(name, standbys)) not in [old.node, new.node],
            do: name

      Beam.on(first, :init, :stop, [])
      await_settled(observer, standbys)
      await_running(observer, claimed)

      OsProcess.signal(old.process, :TERM)
      await_settled(observer, standbys -- [old.node])
      await_running(observer, @names)
    end
  end

  defp stand_by(beam) do
    for name <- @names do
      options = [cluster: @cluster, name: name, consistency: :eventual, child: Support.PoolWorker]
      {:ok, _pid} = Beam.start_child(beam, {Singleton, options})
    end

    beam
  end

  defp start_rust(observer, program) do
    options = [program: program, join: [observer.node], args: ["--fixture"]]
    rust = RustMember.start(Net.name("r"), options)
    eventually(fn -> rust.node in BeamMember.alive(observer) end, @deadline)
    serve = &Beam.on(observer, :erpc, :call, [rust.node, :fixture, :serve_singleton, [&1]])
    Enum.each(@names, serve)
    rust
  end

  defp await_settled(observer, nodes) do
    for name <- @names do
      lookup = [@cluster, {:tiebeam, :singleton, name}]

      eventually(
        fn ->
          ready =
            for {pid, meta} <- Beam.on(observer, Group, :lookup, lookup),
                !meta[:cordoned],
                do: node(pid)

          Enum.sort(ready) == Enum.sort(nodes)
        end,
        @deadline
      )
    end
  end

  defp await_running(observer, names) do
    for name <- names do
      members = [@cluster, {:tiebeam, :child, name}]
      eventually(fn -> match?([_], Beam.on(observer, Group, :members, members)) end, @deadline)
    end
  end
end
