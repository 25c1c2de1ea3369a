defmodule Tiebeam.RustService.Client do
  @moduledoc false
  # Calls a method that has a single reply. Runs in the calling process.
  #
  # A call passes through this folder as follows. `Contract` generates its function, which checks
  # the `Keywords` and comes here, or to `Streaming` with its `StreamBuffer`. A `Request` holds the
  # options. The `Router` picks a `Route`: to the instance that holds a `Handle` (`HandleRouter`),
  # to the local one in the table of its `Server`, to one in the cluster, or to one that `OnDemand`
  # starts. `Call` makes each attempt.
  #
  #     caller                       process of the Instance                    OS process
  #     Call ─► Rows ─► Frame ─────► Loop ─► Channel ─► Admission ─► Uploads ─► service
  #     Structs ◄─ Rows ◄─ Call ◄─── Channel ◄─ Frame ◄─ Loop ◄────────────────────┘
  #
  # The caller encodes the request, with the `Rows` that `Compiler` generates code for. The
  # `Channel` writes it once `Admission` allows, and a large one in parts (`Uploads`). `Loop` waits
  # for the reply (`BusyPoll`), which the caller decodes and checks (`Structs`). New handles go to
  # the `Collector`, or are closed when their `Owners` exit. A failure is raised as an `Error`. A
  # call to another node goes over distribution, to the service's node or through a `Proxy`.
  #
  # The other files run the service. The `Server` restarts each `Instance`, which starts the
  # `Executable` with the `Environment` of its `Definition`, and accepts its connection
  # (`Listener`). `Distribution` names the VM if necessary, and `Memory` enforces the limit.
  # `Output` goes to the `Log` (`Pacer`), and its `Tail` explains an `Exit`.

  alias Tiebeam.Telemetry
  alias Tiebeam.RustService.{Definition, Handle, Router, Server}
  alias Tiebeam.RustService.Client.{Call, Request}
  alias Tiebeam.RustService.Router.Route

  # Most calls have neither options nor handles, and succeed at the local instance. They need no
  # `Request`, and no `Router`.
  @spec call(Definition.t(), atom, [term], [term], keyword) :: term
  def call(definition, function, arguments, with_handles, options) do
    with [] <- options,
         %Route{timeout: timeout} = route when timeout != nil <-
           Server.instance(definition.module),
         nil <- Handle.locate(with_handles, definition.name) do
      span(definition, function, fn ->
        deadline = Router.deadline(timeout)

        case Call.run_local(route, function, arguments, Request.process_metadata(), deadline) do
          {:ok, value} ->
            value

          failure ->
            request = Request.new!(definition, function, arguments, with_handles, [])
            outcome = Router.resume(request, attempt(request), deadline, {route, failure})
            unwrap!(outcome, request)
        end
      end)
    else
      _other ->
        request = Request.new!(definition, function, arguments, with_handles, options)

        span(definition, function, fn ->
          request |> Router.run(attempt(request)) |> unwrap!(request)
        end)
    end
  end

  @doc "Calls a method of `tiebeam_node/src/service/handle/methods.rs`."
  @spec builtin(Definition.t(), :close | :give_away | :count, [term], keyword) :: term
  def builtin(definition, function, arguments, options) do
    request = Request.new!(definition, :"$#{function}", arguments, arguments, options)
    request = %{request | builtin?: true}
    request |> Router.run(attempt(request)) |> unwrap!(%{request | function: function})
  end

  defp span(definition, function, call),
    do: Telemetry.span([:rust_service, :call], Request.span_metadata(definition, function), call)

  defp attempt(request), do: &Call.run(&1, request, &2)

  defp unwrap!({_route, {:ok, value}}, _request), do: value

  defp unwrap!({route, {:failed, reason}}, request),
    do: raise(Request.exception(request, route, reason))
end
