# Each child specification that Tiebeam offers starts under `Tiebeam.DynamicSupervisor`, or is
# refused with advice that works.
defmodule Tiebeam.DynamicSupervisor.ChildSpecsTest do
  use Support.NodeCase

  alias __MODULE__.{Names, Service}
  alias Tiebeam.{Command, DynamicSupervisor}
  alias Tiebeam.DynamicSupervisor.{Child, Store}

  @moduletag :capture_log

  @cluster __MODULE__.Cluster
  @supervisor {@cluster, "s"}
  @secret "marked-4Rk9"

  Support.RustService.define(Service)

  defmodule Names do
    use Tiebeam.Registry, cluster: Tiebeam.DynamicSupervisor.ChildSpecsTest.Cluster
  end

  def env, do: %{"TOKEN" => @secret}
  def secret, do: @secret

  @counter {Support.CounterChild, 1}
  @work [cluster: @cluster, name: "inner"]
  @sleep [run: ["sleep", "1000"], grace: 100]

  # By the module that defines the `child_spec/1`.
  defp starting do
    %{
      Tiebeam => [{Tiebeam, name: __MODULE__.Inner, process: :child_specs_test}],
      Tiebeam.Capabilities => [{Tiebeam.Capabilities, cluster: @cluster}],
      Tiebeam.CircuitBreaker => [{Tiebeam.CircuitBreaker, name: __MODULE__.Breaker}],
      Command => [
        {Command, @sleep},
        {Command, [env: %{}] ++ @sleep},
        {Command, run: "echo up; sleep 1000", ready: ~r/UP/i, grace: 100}
      ],
      DynamicSupervisor => [{DynamicSupervisor, @work}],
      Tiebeam.GlobalRegistry => [
        {Tiebeam.GlobalRegistry, cluster: @cluster, name: __MODULE__.Global, keys: :unique}
      ],
      Tiebeam.Outbox => [{Tiebeam.Outbox, cluster: @cluster}],
      Tiebeam.Pool => [
        {Tiebeam.Pool, [child: {Command, @sleep}] ++ @work},
        {Tiebeam.Pool, [child: {Command, run: "echo up; sleep 1000", ready: ~r/up/}] ++ @work}
      ],
      Tiebeam.Registry => [Names],
      Tiebeam.Ring => [
        {Tiebeam.Ring, [partitions: 1, handler: {Support.RingRecorder, self()}] ++ @work}
      ],
      Tiebeam.RustService => [Service, {Service, env: %{}}],
      Tiebeam.Services => [{Tiebeam.Services, [child: @counter] ++ @work}],
      Tiebeam.Singleton => [{Tiebeam.Singleton, [child: @counter] ++ @work}],
      Tiebeam.StateMachine => [{Support.Bank, cluster: @cluster, name: "bank"}]
    }
  end

  # Each option that may hold a secret, with a function that puts its value into a child.
  defp sealed do
    command = &{Command, [env: &1] ++ @sleep}
    env = {env(), &__MODULE__.env/0}
    argument = {@secret, &__MODULE__.secret/0}

    [
      {:env, env, command},
      {:env, env, &{Service, env: &1}},
      {:env, env, &{Tiebeam.Pool, [child: command.(&1)] ++ @work}},
      {:env, env, &{Tiebeam.Singleton, [child: command.(&1)] ++ @work}},
      {:env, env, &{Tiebeam.Services, [child: command.(&1)] ++ @work}},
      {:init_arg, argument, &{Service, init_arg: &1}},
      {:init_arg, argument, &{Tiebeam.Singleton, [child: {Service, init_arg: &1}] ++ @work}},
      {:secret, argument,
       &{Tiebeam, name: __MODULE__.Inner, discovery: [{Tiebeam.Discovery.Gossip, secret: &1}]}},
      {:witness, argument, &{Tiebeam, name: __MODULE__.Inner, witness: {Support.Witness, &1}}}
    ]
  end

  setup do
    start_supervised!({Tiebeam, name: @cluster, expect: 1})
    start_supervised!({DynamicSupervisor, cluster: @cluster, name: "s", settle: 10})
    :ok
  end

  test "the table lists every documented child specification" do
    offering =
      for module <- Application.spec(:tiebeam, :modules),
          not String.starts_with?(inspect(module), "Support."),
          {:docs_v1, _, _, _, %{}, _, docs} <- [Code.fetch_docs(module)],
          documents_spec?(docs) or generates_spec?(module),
          do: module

    assert Enum.sort(offering) == Enum.sort(Map.keys(starting()))
  end

  defp documents_spec?(docs),
    do:
      Enum.any?(
        docs,
        &match?({{:function, :child_spec, 1}, _, _, doc, _} when doc != :hidden, &1)
      )

  # A `use` may define it in a helper module's quoted code.
  defp generates_spec?(module) do
    source = to_string(module.module_info(:compile)[:source])
    sources = [source | Path.wildcard(Path.rootname(source) <> "/**/*.ex")]

    macro_exported?(Code.ensure_loaded!(module), :__using__, 1) and
      Enum.any?(sources, &(File.read!(&1) =~ ~r/^ {6,}def child_spec\(/m))
  end

  test "each starts, and can be stored" do
    for {_module, children} <- starting(), child <- children, do: assert_starts(child)
  end

  test "a secret is refused with advice that works, and is not stored" do
    for {option, {value, function}, child} <- sealed() do
      spec = Supervisor.child_spec(child.(value), id: :child)

      for start <- [
            fn -> DynamicSupervisor.start_child(@supervisor, spec) end,
            fn -> DynamicSupervisor.call(@supervisor, :child, :get, start: spec) end
          ] do
        %{message: message} = assert_raise(ArgumentError, start)
        assert message =~ ~r/#{option}: .*&Module\.function\/0/
        refute message =~ @secret
      end

      assert Store.all(@cluster, "s") == []

      # The others would open sockets, or need another service.
      if option == :env, do: assert_starts(child.(function)), else: assert_plain(child.(function))
    end
  end

  defp assert_starts(child) do
    assert_plain(child)
    result = DynamicSupervisor.start_child(@supervisor, Supervisor.child_spec(child, id: :child))

    # A registry's specification only checks its cluster.
    if child == Names do
      assert result == :ignore
    else
      assert {^child, {:ok, _pid}} = {child, result}
      assert DynamicSupervisor.terminate_child(@supervisor, :child) == :ok
    end
  end

  defp assert_plain(child) do
    child = Child.new!(child)
    assert Child.anonymous_functions(child) == []
    refute :erlang.term_to_binary(child) =~ @secret
  end

  test "a command compiles its pattern on the node that runs it" do
    foreign = %{~r/up/ | re_pattern: nil}
    start_supervised!({Command, run: "echo up; sleep 1000", ready: foreign, grace: 100})
  end
end
