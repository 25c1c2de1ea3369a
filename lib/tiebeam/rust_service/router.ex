defmodule Tiebeam.RustService.Router do
  @moduledoc false
  # Chooses the instance for a request: the one that holds its handles, otherwise the local one,
  # otherwise any live one in the cluster, otherwise one that it starts. A request is sent again
  # only if it has not started.

  alias Tiebeam.Services
  alias Tiebeam.RustService.{Definition, Handle, Server}
  alias Tiebeam.RustService.Client.Request
  alias Tiebeam.RustService.Router.{HandleRouter, OnDemand, Route}

  # How often to look for an instance while there is none, in milliseconds.
  @poll_interval 10

  # How long to keep looking without a local server, in milliseconds: its supervisor may be about
  # to restart it.
  @restart_grace 100

  # The refusals of an instance that stays, in the order in which they are reported.
  @final [:overloaded, :undefined_function]
  @refusals [:draining, :not_sent | @final]

  # The tag of the instances that understand this version's calls between nodes.
  @version_tag "rust_service_v2"

  @unavailable {nil, {:failed, :unavailable}}

  @type result :: {tag :: atom, value :: term}
  @type deadline :: integer | :infinity
  @type attempt :: (Route.t(), deadline -> result)

  @doc "Calls `attempt` until an instance does not refuse. Returns its route and the result."
  @spec run(Request.t(), attempt) :: {Route.t() | nil, result}
  def run(%Request{timeout: timeout} = request, attempt) do
    deadline = deadline(timeout)

    case Handle.locate(request.with_handles, request.definition.name) do
      nil ->
        run_anywhere(request, attempt, deadline, [])

      instance ->
        if request.definition.module == Handle or with_same_settings([instance], request) != [],
          do: HandleRouter.run(instance, request.definition.module, attempt, deadline),
          else: {nil, {:failed, {:bad_handle, :other_instance}}}
    end
  end

  @doc "Continues `run/2` for a request without handles, whose first attempt had this outcome."
  @spec resume(Request.t(), attempt, deadline, {Route.t(), result}) :: {Route.t() | nil, result}
  def resume(request, attempt, deadline, {route, {:failed, reason}}) when reason in @refusals,
    do: run_anywhere(request, attempt, deadline, [{route, reason}])

  def resume(_request, _attempt, _deadline, outcome), do: outcome

  @doc "Returns the tags with which a supervised instance registers."
  @spec tags(Definition.t(), boolean) :: [String.t()]
  def tags(definition, init_arg?) do
    ["module:#{definition.module}" | if(init_arg?, do: ["init_arg"], else: [])] ++
      library_tags(definition)
  end

  defp library_tags(%{library?: true, otp_app: app}), do: ["library:#{app}"]
  defp library_tags(_definition), do: []

  @spec deadline(timeout) :: deadline
  def deadline(:infinity), do: :infinity
  def deadline(timeout), do: now() + timeout

  @spec remaining(deadline) :: timeout
  def remaining(:infinity), do: :infinity
  def remaining(deadline), do: max(deadline - now(), 0)

  defp run_anywhere(request, attempt, deadline, refused) do
    outcome = run(request, attempt, deadline, refused, @restart_grace)

    if outcome == @unavailable and
         OnDemand.unstarted?(request.definition.otp_app, request.timeout),
       do: run_unstarted(request, attempt),
       else: outcome
  end

  # Starts the service on demand, if possible. The start does not count towards the timeout.
  defp run_unstarted(%{definition: definition} = request, attempt) do
    with true <- request.cluster == nil and not request.builtin?,
         false <- Server.supervised?(definition.module),
         :ok <- OnDemand.start(definition),
         outcome when outcome != @unavailable <-
           run(%{request | local: nil}, attempt, deadline(request.timeout), [], @restart_grace) do
      outcome
    else
      {:error, exit} -> {nil, {:failed, {:unstarted, exit}}}
      _unavailable -> {nil, {:failed, {:unstarted, nil}}}
    end
  end

  defp run(request, attempt, deadline, refused, grace) do
    if route = find(request, refused) do
      case attempt.(route, deadline) do
        {:failed, reason} when reason in @refusals ->
          run(request, attempt, deadline, [{route, reason} | refused], grace)

        result ->
          {route, result}
      end
    else
      final = for reason <- @final, {route, ^reason} <- refused, do: {route, {:failed, reason}}

      starting? =
        Server.call_defaults(request.definition.module) != nil and
          not Enum.any?(final, fn {route, _failure} -> route.local? end)

      grace = if starting?, do: @restart_grace, else: grace - @poll_interval

      if grace < 0 or remaining(deadline) == 0 or (final != [] and not starting?) do
        List.first(final, @unavailable)
      else
        Process.sleep(min(@poll_interval, remaining(deadline)))
        run(request, attempt, deadline, refused, grace)
      end
    end
  end

  defp find(%{local: %Route{} = local}, []), do: local

  defp find(request, refused) do
    local = Server.instance(request.definition.module)

    if local && not List.keymember?(refused, local, 0),
      do: local,
      else: find_remote(request, for({route, _reason} <- refused, do: route.dispatcher))
  end

  defp find_remote(%{cluster: nil}, _refused), do: nil

  defp find_remote(%{cluster: cluster, definition: definition} = request, refused) do
    services = Services.list(cluster, name: definition.name, tag: @version_tag, status: :any)

    {alive, suspect} =
      services
      |> with_same_settings(request)
      |> Enum.reject(&(&1.pid in refused))
      |> Enum.split_with(&(&1.status == :alive))

    case if(alive == [], do: suspect, else: alive) do
      [] ->
        nil

      candidates ->
        # This leaves the caller's random number generator alone.
        service = Enum.at(candidates, :erlang.phash2(make_ref(), length(candidates)))
        %Route{dispatcher: service.pid}
    end
  end

  # Modules that run one crate share their instances, unless one of them has an init argument.
  # A library's crate is not that of any other application, whatever its name.
  defp with_same_settings(services, request) do
    library = library_tags(request.definition)
    own = "module:#{request.definition.module}"

    init_arg? =
      request.init_arg? or Enum.any?(services, &(own in &1.tags and "init_arg" in &1.tags))

    Enum.reject(services, fn %{tags: tags} ->
      Enum.any?(tags -- [own], &match?("module:" <> _, &1)) and
        (init_arg? or "init_arg" in tags or
           Enum.filter(tags, &match?("library:" <> _, &1)) != library)
    end)
  end

  defp now, do: :erlang.monotonic_time(:millisecond)
end
