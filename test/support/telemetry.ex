defmodule Support.Telemetry do
  @moduledoc """
  A stub for `telemetry`, which is not a dependency. Sends each event to the test process as
  `{event, measurements, metadata}`, and fails the test unless `Tiebeam.Telemetry` lists the event
  with these keys.
  """
  import ExUnit.{Assertions, Callbacks}

  @unlisted Module.concat(__MODULE__, Unlisted)

  @doc "Installs the stub for the calling test. A cluster started earlier emits only call events."
  def start do
    Process.register(self(), __MODULE__)
    # Unlinked, because the events are checked after the test process exits.
    {:ok, _} = Agent.start(fn -> [] end, name: @unlisted)

    functions =
      quote do
        defdelegate execute(event, measurements, metadata), to: unquote(__MODULE__)
        defdelegate span(prefix, metadata, fun), to: unquote(__MODULE__)
      end

    {:module, _, _, _} = Module.create(:telemetry, functions, Macro.Env.location(__ENV__))

    on_exit(fn ->
      :code.delete(:telemetry)
      :code.purge(:telemetry)
      unlisted = Agent.get(@unlisted, & &1)
      Agent.stop(@unlisted)

      assert unlisted == [],
             "these events are not in Tiebeam.Telemetry like that: #{inspect(unlisted)}"
    end)
  end

  @doc """
  Makes the stub an application that is installed, but not started. Returns a function that starts
  it.
  """
  def stop_application do
    table = :telemetry_handler_table
    {:module, _, _, _} = Module.create(table, nil, Macro.Env.location(__ENV__))

    on_exit(fn ->
      :code.delete(table)
      :code.purge(table)
    end)

    fn ->
      start_supervised!(%{id: table, start: {Agent, :start_link, [&Map.new/0, [name: table]]}})
    end
  end

  def execute(event, measurements, metadata) do
    # Only some events of a span have these.
    metadata_keys = Map.keys(metadata) -- [:telemetry_span_context, :error]
    keys = {measurements |> Map.keys() |> Enum.sort(), Enum.sort(metadata_keys)}
    unless keys == listed(event), do: Agent.update(@unlisted, &[{event, keys} | &1])
    if test = Process.whereis(__MODULE__), do: send(test, {event, measurements, metadata})
    :ok
  end

  defp listed(event) do
    with {measurements, metadata} <- Tiebeam.Telemetry.keys(event),
         do: {Enum.sort(measurements), Enum.sort(metadata)}
  end

  @doc "Like `:telemetry.span/3`, except for the span context."
  def span(prefix, metadata, fun) do
    since = System.monotonic_time()

    execute(
      prefix ++ [:start],
      %{monotonic_time: since, system_time: System.system_time()},
      metadata
    )

    try do
      fun.()
    catch
      kind, reason ->
        metadata = Map.merge(metadata, %{kind: kind, reason: reason, stacktrace: __STACKTRACE__})
        execute(prefix ++ [:exception], finish(since), metadata)
        :erlang.raise(kind, reason, __STACKTRACE__)
    else
      {result, metadata} ->
        execute(prefix ++ [:stop], finish(since), metadata)
        result
    end
  end

  defp finish(since) do
    now = System.monotonic_time()
    %{duration: now - since, monotonic_time: now}
  end
end
