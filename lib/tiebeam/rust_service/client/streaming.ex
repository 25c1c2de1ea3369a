defmodule Tiebeam.RustService.Client.Streaming do
  @moduledoc false
  # Calls a method that returns a stream. Each enumeration is one call, made by the enumerating
  # process. Rust produces items only on demand. A halt drops the items that were produced ahead,
  # so the demand is one item, unless the method or the caller allows more.

  alias Tiebeam.RustService.{Definition, Handle, Router}
  alias Tiebeam.RustService.Client.{Call, Request}
  alias Tiebeam.RustService.Handle.Collector
  alias Tiebeam.Telemetry.Emitter

  # The default demand of `read_ahead/5` grows between these bounds while the consumer takes less
  # than `@fast_consumer_threshold` microseconds per item, so that round trips would dominate.
  @initial_demand 32
  @max_demand 8_192
  @fast_consumer_threshold 20

  @spec call(Definition.t(), atom, [term], [term], keyword) :: Enumerable.t()
  def call(definition, function, arguments, with_handles, options) do
    options = Keyword.put_new(options, :max_demand, 1)
    read_ahead(definition, function, arguments, with_handles, options)
  end

  @doc "Like `call/5`, for a method with `#[service(read_ahead)]`."
  @spec read_ahead(Definition.t(), atom, [term], [term], keyword) :: Enumerable.t()
  def read_ahead(definition, function, arguments, with_handles, options) do
    request = Request.new!(definition, function, arguments, with_handles, options)
    # The stream may be enumerated much later, or on another node.
    request = %{request | local: nil}
    Stream.resource(fn -> open(request) end, &next/1, &close/1)
  end

  defp open(request) do
    window = request.max_demand || @initial_demand

    state = %{
      request: request,
      arguments: request.arguments,
      span: start_span(request),
      route: nil,
      call: nil,
      result: nil,
      window: window,
      consumed: 0,
      since: 0,
      pending: [],
      emitted: 0,
      kept: 0
    }

    case Router.run(request, &Call.open(&1, request, window, &2)) do
      {route, {:opened, {call, first}}} -> %{state | route: route, call: call, result: first}
      {route, failure} -> %{state | route: route, result: failure}
    end
  end

  # Items with handles are emitted one by one, so that a halt closes exactly the unconsumed ones.
  defp next(%{pending: [item | pending], emitted: emitted, request: request} = state) do
    case Call.accept(
           {:item, item},
           state.route,
           state.arguments,
           Router.deadline(request.timeout)
         ) do
      {:item, item} ->
        {[item], %{state | pending: pending, emitted: emitted + 1, kept: emitted + 1}}

      failure ->
        {:halt, %{state | result: failure}}
    end
  end

  defp next(%{result: nil} = state) do
    state = renew_demand(state)
    next(%{state | result: Call.next(state.call, state.request.timeout)})
  end

  # These have neither handles nor incomplete structs.
  defp next(%{result: {:checked_items, items}} = state) do
    count = length(items)
    state = %{state | consumed: state.consumed + count, emitted: state.emitted + count}
    {items, %{state | result: nil, since: now()}}
  end

  defp next(%{result: {:items, items}} = state) do
    case Call.check(state.result) do
      {:items, _items} ->
        deliver(items, %{state | result: nil, since: now()})

      failure ->
        valid = Enum.take_while(items, &match?({:item, _}, Call.check({:item, &1})))
        deliver(valid, %{state | result: {:then, failure}})
    end
  end

  defp next(%{result: {:then, failure}} = state), do: {:halt, %{state | result: failure}}
  defp next(state), do: {:halt, state}

  defp deliver(items, state) do
    count = length(items)
    state = %{state | consumed: state.consumed + count}

    if Handle.locate(items, state.request.definition.name),
      do: next(%{state | pending: items, arguments: Collector.index(state.arguments)}),
      else: {items, %{state | emitted: state.emitted + count}}
  end

  # The demand also acknowledges the batch.
  defp renew_demand(%{consumed: consumed} = state) do
    grow? =
      state.request.max_demand == nil and
        consumed * 2 >= @initial_demand and
        now() - state.since < consumed * @fast_consumer_threshold

    growth = if grow?, do: min(consumed, @max_demand - state.window), else: 0
    Call.demand(state.call, consumed + growth)
    %{state | consumed: 0, window: state.window + growth}
  end

  defp now, do: System.monotonic_time(:microsecond)

  # Failures are raised here, where the span ends.
  defp close(state) do
    if state.call, do: Call.close(state.call, state.kept)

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
    metadata = Request.span_metadata(request.definition, request.function)
    metadata = Map.put(metadata, :telemetry_span_context, make_ref())
    emit(:start, %{monotonic_time: now, system_time: System.system_time()}, metadata)
    {now, metadata}
  end

  defp end_span({start, metadata}, event, more) do
    now = System.monotonic_time()
    emit(event, %{duration: now - start, monotonic_time: now}, Map.merge(metadata, more))
  end

  defp emit(event, measurements, metadata),
    do: Emitter.execute([:rust_service, :call, event], measurements, metadata)
end
