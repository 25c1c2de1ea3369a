# Common mistakes get a message that names their cause.
defmodule Tiebeam.MistakesTest do
  use ExUnit.Case

  import ExUnit.CaptureLog

  alias Tiebeam.{Group, KV, Leader, Registry}

  @cluster __MODULE__.Cluster

  # The functions with two optional arguments, and their options.
  @registration [scope: :strong, on_conflict: :exit, resolve: {Shop, :pick}]
  @with_metadata [
    {Registry, :register, @registration},
    {Registry, :register_async, @registration},
    {Registry, :register_with_retry, [timeout: 1, retry: nil] ++ @registration},
    {Group, :join, [scope: :chat]}
  ]
  @raising [{KV, :list, [consistency: :local]}, {Leader, :step_down, [timeout: 1]}]

  setup do
    start_supervised!({Tiebeam, name: @cluster})
    :ok
  end

  describe "options in the place of another argument" do
    test "are tested for every public function with two optional arguments" do
      found =
        for module <- Application.spec(:tiebeam, :modules),
            match?("Elixir.Tiebeam" <> _, Atom.to_string(module)),
            {:docs_v1, _, _, _, %{}, _, items} <- [Code.fetch_docs(module)],
            {{:function, name, arity}, _, _, doc, _} when doc != :hidden <- items,
            [{name, arity - 1}, {name, arity - 2}] -- module.__info__(:functions) == [],
            do: {module, name}

      tested = for {module, name, _options} <- @with_metadata ++ @raising, do: {module, name}
      assert Enum.sort(found) == Enum.sort(tested)
    end

    for {module, name, options} <- @with_metadata, {key, _value} = option <- options do
      test "raise: #{key} in #{name}" do
        metadata = [{:password, "hunter2"}, unquote(option)]
        call = &apply(unquote(module), unquote(name), [@cluster | &1])

        call.(["a", self(), metadata, []])
        call.(["b", self(), [{:level, :info} | :improper]])
        error = assert_raise ArgumentError, fn -> call.(["c", self(), metadata]) end
        assert error.message =~ "#{unquote(name)}/4 got the option :#{unquote(key)} in the place"
        refute error.message =~ "hunter2"
        assert {Registry.whereis(@cluster, "c"), Group.members(@cluster, "c")} == {nil, []}
      end
    end

    test "raise in a :via name" do
      register = &Registry.register_name(&1, self())

      assert register.({@cluster, :default, "a", [scope: :strong], []}) == :yes
      assert register.({@cluster, :default, "b", [{:scope, :admin} | :improper]}) == :yes

      for {metadata, message} <- [
            {[id: 1, scope: :strong], ~r/write {cluster, :strong, name}/},
            {[on_conflict: :standby], ~r/got the option :on_conflict/}
          ],
          do:
            assert_raise(ArgumentError, message, fn ->
              register.({@cluster, :default, "c", metadata})
            end)

      assert Registry.whereis(@cluster, "c") == nil
    end

    test "raise where they are never valid" do
      for {module, name, options} <- @raising do
        assert_raise ArgumentError, ~r/before the options/, fn ->
          apply(module, name, [@cluster, options])
        end
      end
    end
  end

  for names <- [{:pricing, "pricing"}, {"pricing", :pricing}, {{:room, 7}, {"room", 7}}] do
    test "a wait that times out names a similar name once: #{inspect(names)}" do
      {awaited, registered} = unquote(names)

      await =
        &capture_log(fn -> {:error, :timeout} = Registry.await(@cluster, &1, timeout: 0) end)

      for name <- [awaited, <<255>>, String.duplicate("a", 300)],
          do: refute(await.(name) =~ "is registered")

      :ok = Registry.register(@cluster, registered, self())
      assert await.(awaited) =~ "but #{inspect(registered)} is registered"
      refute await.(awaited) =~ "is registered"
    end
  end

  test "a child that waits for its cluster is told the order" do
    for child <- [
          {Tiebeam.Singleton, cluster: Later, name: "a", child: {Agent, fn -> nil end}},
          {Tiebeam.Outbox, cluster: Later}
        ] do
      assert capture_log(fn -> start_supervised!(child) end) =~ "before the children that use it"
    end
  end

  @tag :capture_log
  test "a child that is listed before its cluster is told the order" do
    for {module, options} <- [
          {Tiebeam.DynamicSupervisor, name: "a"},
          {Tiebeam.GlobalRegistry, name: __MODULE__.Names, keys: :unique},
          {Tiebeam.Capabilities, []}
        ] do
      assert {:error, reason} = start_supervised({module, [cluster: Later] ++ options})
      assert inspect(reason) =~ "before the children that use it"
    end
  end
end
