# The options `:cluster_id` and `:consistency`.
defmodule Tiebeam.AliasesTest do
  use Support.NodeCase

  alias Tiebeam.{DynamicSupervisor, KV, Singleton}

  @cluster __MODULE__.Cluster

  test ":cluster_id applies to the BEAM and Rust nodes of a test cluster" do
    options = [name: @cluster, options: [cluster_id: "blue"], program: Support.RustPeer.program()]
    [beam, _rust] = nodes = Tiebeam.Test.start_cluster([:beam, :rust], options)
    Tiebeam.Test.assert_members(@cluster, nodes, on: [beam])
    assert %{cluster: "blue"} = Tiebeam.Test.call(beam, Tiebeam.Supervisor, :options, [@cluster])
  end

  describe ":consistency" do
    setup do
      start_supervised!({Tiebeam, name: @cluster})
      :ok
    end

    test "is named by the error of a singleton without voters, whose caller need not trap exits" do
      {pid, monitor} =
        spawn_monitor(fn -> exit(Singleton.start_link(cluster: @cluster, name: "s")) end)

      assert_receive {:DOWN, ^monitor, :process, ^pid, {:error, {:no_group, text}}}
      assert text =~ ~r/consistency: :eventual.*:voters or :expect/
    end

    for module <- [Singleton, DynamicSupervisor] do
      test "lets #{inspect(module)} run without voters" do
        options = [cluster: @cluster, name: "s", settle: 0, consistency: :eventual]
        start_supervised!({unquote(module), options})
        assert_works(unquote(module), {@cluster, "s"})
      end

      test "of #{inspect(module)} requires voters if it is :strong" do
        Process.flag(:trap_exit, true)

        # Before OTP 26, a process can outlive its failed start, so each has its own name.
        for {mode, name} <- Enum.with_index([[], [consistency: :strong]]) do
          assert {:error, {:no_group, text}} =
                   unquote(module).start_link([cluster: @cluster, name: name] ++ mode)

          assert text =~ "consistency: :eventual needs no voters"
        end
      end

      test "of #{inspect(module)} rejects invalid values" do
        invalid = "the option :consistency must be :strong or :eventual, got: :local"

        for {mode, message} <- [
              {[consistency: :local], invalid},
              {[promise: :eventual], ~r/^unknown option :promise; .*:consistency/}
            ] do
          assert_raise ArgumentError, message, fn ->
            unquote(module).start_link([cluster: @cluster, name: "s"] ++ mode)
          end
        end
      end
    end

    test "of a read keeps its own values" do
      assert_raise ArgumentError,
                   ~r/:consistency cannot be :eventual; a read is :linear or/,
                   fn ->
                     KV.get(@cluster, "key", consistency: :eventual)
                   end
    end
  end

  defp assert_works(Singleton, singleton),
    do: eventually(fn -> Singleton.owner(singleton) == {node(), nil} end)

  defp assert_works(DynamicSupervisor, supervisor) do
    child = %{id: 1, start: {Agent, :start_link, [Map, :new, []]}}
    assert {:ok, _pid} = DynamicSupervisor.start_child(supervisor, child)
  end
end
