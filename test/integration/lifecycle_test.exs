# Every feature of the Raft group across every rare event in a cluster's life, on BEAM and Rust
# nodes. Damage often shows only when a node reloads, so routine operations follow each event.
defmodule Integration.LifecycleTest do
  use Support.NodeCase

  import Support.Lifecycle
  import Support.Lifecycle.Events

  alias Support.Lifecycle.Member

  @moduletag :extended

  # A session that outlasts any stall under load, because a name must keep its very token.
  @patient [session_ttl: 10_000]

  setup_all do
    %{client: Member.start_client()}
  end

  for kind <- [:beam, :rust] do
    describe "#{kind}:" do
      @describetag language: kind

      if kind == :beam, do: @tag(:full)

      test "a younger group yields to the cluster", %{client: client, language: kind} do
        cluster = client |> start([kind], @patient) |> populate()
        cluster |> merge(start_stray(cluster, [:beam, :rust])) |> operate(kind)
      end

      if kind == :beam, do: @tag(:full)

      test "an older group yields to a node with keys", %{client: client, language: kind} do
        older = client |> start_unlisted([:rust, :beam], @patient) |> claim()
        client |> start([kind], @patient) |> populate() |> merge(older) |> operate(kind)
      end

      @tag :full
      test "a node yields to a cluster without disks", %{client: client, language: kind} do
        cluster = client |> start([:beam, :rust, other(kind)], disk: false) |> populate()
        cluster = merge(cluster, start_stray(cluster, [kind]))
        await_voters(cluster, 3)
        operate(cluster, kind)
      end

      @tag :full
      test "a node with keys yields, and is reset at once", %{client: client, language: kind} do
        cluster = client |> start([:beam, :rust]) |> populate()
        cluster |> merge_and_reset(write(start_stray(cluster, [kind]))) |> operate(kind)
      end

      @tag :full
      test "a recovery is forced while a learner is ahead", %{client: client, language: kind} do
        cluster = start(client, [other(kind), other(kind), kind])
        await_voters(cluster, 3)
        cluster = cluster |> add(other(kind)) |> add(kind) |> populate()
        cluster |> force_recovery(kind, :leased) |> operate(kind)
      end

      @tag :full
      test "the other node of a pair takes over", %{client: client, language: kind} do
        client |> start_pair(kind) |> populate() |> take_over(kind) |> operate(kind)
      end

      @tag :full
      test "a node loses a fork", %{client: client, language: kind} do
        client |> start_pair(kind) |> populate() |> fork(kind) |> operate(kind)
      end

      @tag :full
      test "a new cluster imports a backup", %{client: client, language: kind} do
        client |> start([:beam, :rust]) |> populate() |> import_elsewhere(kind) |> operate(kind)
      end

      @tag :full
      test "a backup is restored", %{client: client, language: kind} do
        client |> start([:beam, :rust]) |> populate() |> restore(kind) |> operate(kind)
      end

      for moment <- [:before_commit, :after_commit] do
        @tag :full
        test "a snapshot's writer crashes #{moment} in a full store", context do
          cluster = context.client |> start([context.language], @patient) |> populate()
          cluster = cluster |> crash_in_snapshot(unquote(moment)) |> check() |> write()
          cluster |> add(other(context.language)) |> operate(context.language)
        end
      end

      @tag :full
      test "all nodes are replaced", %{client: client, language: kind} do
        cluster = start(client, [kind, other(kind), kind], disk: kind == :beam)
        cluster |> populate() |> replace_all() |> operate(kind)
      end

      @tag :full
      test "one event follows another", %{client: client, language: kind} do
        cluster = start(client, [other(kind), other(kind), kind])
        await_voters(cluster, 3)
        cluster = populate(cluster)
        cluster = cluster |> merge(start_stray(cluster, [other(kind)])) |> write()
        cluster = cluster |> restore(kind) |> check() |> write()
        cluster = cluster |> force_recovery(kind, :expired) |> check() |> write()
        cluster = cluster |> replace_all() |> check()
        cluster |> merge(start_stray(cluster, [kind])) |> operate(kind)
      end
    end
  end

  # The new server receives the merge long before the latest changes to its children.
  @tag :full
  test "a server without a disk crashes, and replays a long log after a merge", %{client: client} do
    cluster = client |> start([:rust, :beam, :rust], [disk: false] ++ @patient) |> populate()
    await_voters(cluster, 3)
    cluster = add_ballast(cluster, 9)
    cluster = cluster |> merge(start_stray(cluster, [:rust])) |> add_ballast(6)
    beam = member(cluster, :beam)
    cluster = Enum.reduce(1..8, cluster, fn _, cluster -> replace_children(cluster, beam) end)
    cluster |> crash(beam) |> check() |> write() |> check()
  end
end
