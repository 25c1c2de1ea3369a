defmodule Support.Telemetry do
  @moduledoc """
  Stands in for the package `telemetry`, which is no dependency. Sends each event to the process of the test, as
  `{event, measurements, metadata}`, and fails the test if `Tiebeam.Telemetry` does not list the event with these keys.
  """
  import ExUnit.{Assertions, Callbacks}

  @unlisted Module.concat(__MODULE__, Unlisted)

  @doc "Begins for the calling test. A cluster that started before executes no events but those of calls."
  def start do
    Process.register(self(), __MODULE__)
    # The process of the test has ended when the events are judged.
    {:ok, _} = Agent.start(fn -> [] end, name: @unlisted)

    functions =
      quote do
        defdelegate execute(event, measurements, metadata), to: unquote(__MODULE__)
        defdelegate span(prefix, metadata, work), to: unquote(__MODULE__)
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

  @doc "Does what the function of the same name in the package does, but for the context of a span."
  def span(prefix, metadata, work) do
    since = System.monotonic_time()

    execute(
      prefix ++ [:start],
      %{monotonic_time: since, system_time: System.system_time()},
      metadata
    )

    try do
      work.()
    catch
      kind, reason ->
        metadata = Map.merge(metadata, %{kind: kind, reason: reason, stacktrace: __STACKTRACE__})
        execute(prefix ++ [:exception], finish(since), metadata)
        :erlang.raise(kind, reason, __STACKTRACE__)
    else
      {answer, metadata} ->
        execute(prefix ++ [:stop], finish(since), metadata)
        answer
    end
  end

  defp finish(since) do
    now = System.monotonic_time()
    %{duration: now - since, monotonic_time: now}
  end
end
