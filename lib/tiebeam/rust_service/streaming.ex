defmodule Tiebeam.RustService.Streaming do
  @moduledoc false
  # Calls a method that returns a stream. Each enumeration is one call, made by the enumerating
  # process. Rust produces items only on demand, which is renewed when half of it is consumed.

  alias Tiebeam.RustService.{Client, Definition, Request, Router}

  @compile {:no_warn_undefined, :telemetry}

  @spec call(Definition.t(), atom, [term], keyword) :: Enumerable.t()
  def call(definition, function, arguments, options) do
    request = Request.new!(definition, function, arguments, options)
    Stream.resource(fn -> open(request) end, &next/1, &close/1)
  end

  defp open(request) do
    span = start_span(request)
    state = %{request: request, span: span, instance: nil, alias: nil, result: nil, consumed: 0}

    case Router.run(request, &attempt(request, &1, &2)) do
      {instance, {:opened, {alias, first}}} ->
        %{state | instance: instance, alias: alias, result: first}

      {instance, failure} ->
        %{state | instance: instance, result: failure}
    end
  end

  # Waits for the first reply, because the instance may refuse the call.
  defp attempt(request, {instance, _batcher}, timeout) do
    if node(instance) in Node.list(:connected) do
      alias = :erlang.monitor(:process, instance, alias: :demonitor)
      Router.deliver(instance, Request.message(request, :stream, alias))
      Router.deliver(instance, {:demand, alias, request.max_demand})

      case await(alias, timeout) do
        {:failed, _reason} = failure ->
          cancel(instance, alias)
          failure

        first ->
          {:opened, {alias, first}}
      end
    else
      {:failed, :not_sent}
    end
  end

  defp next(%{result: nil} = state),
    do: next(%{state | result: await(state.alias, state.request.timeout)})

  defp next(%{result: {:item, item}} = state), do: {[item], renew_demand(%{state | result: nil})}
  defp next(state), do: {:halt, state}

  defp renew_demand(%{consumed: consumed} = state)
       when (consumed + 1) * 2 < state.request.max_demand,
       do: %{state | consumed: consumed + 1}

  defp renew_demand(state) do
    Router.deliver(state.instance, {:demand, state.alias, state.consumed + 1})
    %{state | consumed: 0}
  end

  defp await(alias, timeout) do
    receive do
      {^alias, tag, value} -> Client.check({tag, value})
      {:DOWN, ^alias, :process, _instance, reason} -> {:failed, {:down, reason}}
    after
      timeout -> {:failed, :timeout}
    end
  end

  # Failures are raised here, where the span ends.
  defp close(state) do
    if state.alias, do: cancel(state.instance, state.alias)

    case state.result do
      {:failed, reason} ->
        exception = Request.exception(state.request, state.instance, reason)
        end_span(state.span, :exception, %{kind: :error, reason: exception, stacktrace: []})
        raise exception

      _ended_or_halted ->
        end_span(state.span, :stop, %{})
    end
  end

  defp cancel(instance, alias) do
    Process.demonitor(alias, [:flush])
    Router.deliver(instance, {:cancel, alias})
    flush(alias)
  end

  defp flush(alias) do
    receive do
      {^alias, _tag, _value} -> flush(alias)
    after
      0 -> :ok
    end
  end

  # An enumeration can be suspended, so it does not fit into `:telemetry.span/3`.
  defp start_span(request) do
    now = System.monotonic_time()
    metadata = Map.put(Request.span_metadata(request), :telemetry_span_context, make_ref())
    emit(:start, %{monotonic_time: now, system_time: System.system_time()}, metadata)
    {now, metadata}
  end

  defp end_span({start, metadata}, event, more) do
    now = System.monotonic_time()
    emit(event, %{duration: now - start, monotonic_time: now}, Map.merge(metadata, more))
  end

  defp emit(event, measurements, metadata) do
    if function_exported?(:telemetry, :execute, 3),
      do: :telemetry.execute([:tiebeam, :rust_service, :call, event], measurements, metadata)
  end
end
