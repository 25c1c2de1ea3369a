defmodule Tiebeam.RustService.Streaming do
  @moduledoc false
  # Calls a method that returns a stream. Each enumeration is one call, made by the enumerating
  # process. Rust produces items only on demand, which is renewed as they are consumed.

  alias Tiebeam.RustService.{Call, Client, Definition, Request, Router}

  @compile {:no_warn_undefined, :telemetry}

  # Without `:max_demand`, the demand grows between these bounds while the consumer takes less
  # than `@quick` microseconds per item, so that round trips would dominate.
  @initial_demand 32
  @max_demand 8_192
  @quick 20

  @spec call(Definition.t(), atom, [term], keyword) :: Enumerable.t()
  def call(definition, function, arguments, options) do
    request = Request.new!(definition, function, arguments, options)
    Stream.resource(fn -> open(request) end, &next/1, &close/1)
  end

  defp open(request) do
    window = request.max_demand || @initial_demand

    state = %{
      request: request,
      span: start_span(request),
      route: nil,
      call: nil,
      result: nil,
      window: window,
      consumed: 0,
      since: 0
    }

    case Router.run(request, &attempt(&1, request, window, &2)) do
      {route, {:opened, {call, first}}} -> %{state | route: route, call: call, result: first}
      {route, failure} -> %{state | route: route, result: failure}
    end
  end

  defp attempt(route, request, demand, deadline) do
    case Call.open(route, request, demand, deadline) do
      {call, {:failed, _reason} = failure} ->
        Call.close(call)
        failure

      opened ->
        {:opened, opened}
    end
  end

  defp next(%{result: nil} = state) do
    state = renew_demand(state)
    next(%{state | result: Call.await(state.call.alias, state.request.timeout)})
  end

  defp next(%{result: {:item, item}} = state), do: next(%{state | result: {:items, [item]}})

  defp next(%{result: {:items, items}} = state) do
    case Client.check(state.result) do
      {:items, _items} ->
        {items, %{state | result: nil, consumed: state.consumed + length(items), since: now()}}

      failure ->
        valid = Enum.take_while(items, &match?({:item, _}, Client.check({:item, &1})))
        {valid, %{state | result: {:then, failure}}}
    end
  end

  defp next(%{result: {:then, failure}} = state), do: {:halt, %{state | result: failure}}
  defp next(state), do: {:halt, state}

  # A batch is always acknowledged, and single items when half of the demand is consumed.
  defp renew_demand(state) when not state.route.batches? and state.consumed * 2 < state.window,
    do: state

  defp renew_demand(%{consumed: consumed} = state) do
    grow? =
      state.request.max_demand == nil and state.route.batches? and
        consumed * 2 >= @initial_demand and now() - state.since < consumed * @quick

    growth = if grow?, do: min(consumed, @max_demand - state.window), else: 0
    Call.demand(state.call, consumed + growth)
    %{state | consumed: 0, window: state.window + growth}
  end

  defp now, do: System.monotonic_time(:microsecond)

  # Failures are raised here, where the span ends.
  defp close(state) do
    if state.call, do: Call.close(state.call)

    case state.result do
      {:failed, reason} ->
        exception = Request.exception(state.request, state.route, reason)
        end_span(state.span, :exception, %{kind: :error, reason: exception, stacktrace: []})
        raise exception

      _ended_or_halted ->
        end_span(state.span, :stop, %{})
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
