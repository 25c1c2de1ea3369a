defmodule Tiebeam.RustService.Client.Request do
  @moduledoc false
  # An in-flight call: its options, metadata and errors.

  alias Tiebeam.Arguments
  alias Tiebeam.RustService.{Definition, Error, Exit, Server}
  alias Tiebeam.RustService.Router.{OnDemand, Route}

  @enforce_keys [:definition, :function, :arguments, :metadata, :cluster, :timeout, :max_demand]
  # `:with_handles` has the arguments whose types can contain a handle. `:local` is the route to
  # the local instance when the request was made.
  defstruct @enforce_keys ++ [:with_handles, :local, :init_arg?, builtin?: false]

  @type t :: %__MODULE__{
          definition: Definition.t(),
          function: atom,
          arguments: [term],
          with_handles: [term],
          local: Route.t() | nil,
          builtin?: boolean,
          metadata: map,
          cluster: atom,
          init_arg?: boolean,
          timeout: timeout,
          max_demand: pos_integer | nil
        }

  # Metadata is copied into every call and every log entry, so large values are left out.
  @max_metadata_bytes 1_024

  @spec new!(Definition.t(), atom, [term], [term], keyword) :: t
  def new!(definition, function, arguments, with_handles, options) do
    {defaults, local} = OnDemand.local(definition)

    %{cluster: cluster, timeout: timeout, init_arg?: init_arg?} =
      defaults || Definition.options!(definition, [])

    request = %__MODULE__{
      definition: definition,
      function: function,
      arguments: arguments,
      with_handles: with_handles,
      local: local,
      metadata: process_metadata(),
      cluster: cluster,
      init_arg?: init_arg?,
      timeout: timeout,
      max_demand: nil
    }

    if options == [], do: request, else: put_options!(request, options)
  end

  defp put_options!(%{metadata: metadata} = request, options) do
    Arguments.check_known!(options, [:timeout, :traceparent, :max_demand], &valid?/2)
    traceparent = options[:traceparent]

    %{
      request
      | metadata:
          if(traceparent, do: Map.put(metadata, :traceparent, traceparent), else: metadata),
        timeout: Keyword.get(options, :timeout, request.timeout),
        max_demand: options[:max_demand]
    }
  end

  defp valid?(:timeout, timeout), do: Definition.timeout?(timeout)
  defp valid?(:traceparent, traceparent), do: traceparent == nil or traceparent?(traceparent)
  defp valid?(:max_demand, demand), do: demand in 1..1_000_000

  @doc "Returns the metadata of a call's telemetry span."
  @spec span_metadata(Definition.t(), atom) :: map
  def span_metadata(definition, function), do: %{service: definition.module, function: function}

  @doc "Returns the exception for a call that failed at this instance."
  @spec exception(t, Route.t() | nil, term) :: Exception.t()
  def exception(request, _route, {:bad_argument, name, message}) do
    function =
      Exception.format_mfa(request.definition.module, request.function, length(request.arguments))

    ArgumentError.exception("invalid argument `#{name}` of #{function}: #{message}")
  end

  def exception(request, route, reason) do
    application = if match?({:unstarted, _exit}, reason), do: request.definition.otp_app

    {reason, exit} =
      case reason do
        {:down, %Exit{} = exit} -> {{:down, exit.cause}, exit}
        {:unstarted, exit} -> {:unavailable, exit || last_exit(request.definition.module)}
        :unavailable -> {reason, last_exit(request.definition.module)}
        _other -> {reason, nil}
      end

    %Error{
      service: request.definition.module,
      function: request.function,
      arity: length(request.arguments),
      node: route && node(route.dispatcher || route.channel),
      detail: exit && Exit.describe(exit),
      application: application,
      reason: reason
    }
  end

  # An instance stops accepting calls before its server learns why.
  defp last_exit(service),
    do: Server.last_exit(service) || if(Server.supervised?(service), do: %Exit{cause: :not_ready})

  @doc "Returns the `Logger` metadata for a call, which the process caches until it changes."
  @spec process_metadata() :: map
  def process_metadata do
    case {:logger.get_process_metadata(), Process.get(__MODULE__)} do
      {:undefined, _cached} -> %{}
      {all, {all, metadata}} -> metadata
      {all, _outdated} -> tap(select(all), &Process.put(__MODULE__, {all, &1}))
    end
  end

  defp select(all) do
    metadata = Map.filter(all, fn {key, value} -> is_atom(key) and simple?(value) end)

    case Enum.find([metadata[:traceparent], otel_traceparent(all)], &traceparent?/1) do
      nil -> Map.delete(metadata, :traceparent)
      traceparent -> Map.put(metadata, :traceparent, traceparent)
    end
  end

  # W3C Trace Context. Later versions may append fields.
  defp traceparent?(
         <<version::binary-2, ?-, trace::binary-32, ?-, span::binary-16, ?-, flags::binary-2,
           rest::binary>>
       ) do
    case Base.decode16(version <> trace <> span <> flags, case: :lower) do
      {:ok, <<version, trace::128, span::64, _flags>>}
      when version < 255 and trace > 0 and span > 0 ->
        rest == "" or (version > 0 and String.starts_with?(rest, "-") and simple?(rest))

      _invalid ->
        false
    end
  end

  defp traceparent?(_other), do: false

  defp simple?(value) when is_binary(value), do: byte_size(value) <= @max_metadata_bytes
  defp simple?(value), do: is_atom(value) or is_number(value)

  # OpenTelemetry keeps the current span in the metadata, as strings or charlists.
  defp otel_traceparent(%{otel_trace_id: trace, otel_span_id: span} = metadata),
    do: "00-#{trace}-#{span}-#{metadata[:otel_trace_flags] || "01"}"

  defp otel_traceparent(_metadata), do: nil
end
