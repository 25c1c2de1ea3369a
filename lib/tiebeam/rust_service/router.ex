defmodule Tiebeam.RustService.Router do
  @moduledoc false
  # Chooses the instance for a request: the local one, otherwise any live one in the cluster. A
  # request is sent again only if it is known not to have started.

  alias Tiebeam.RustService.{Request, Route, Server}
  alias Tiebeam.Services

  # How often to look for an instance while there is none, in milliseconds.
  @poll_interval 10

  # How long to keep looking without a local server, in milliseconds: its supervisor may be about
  # to restart it.
  @restart_time 100

  # The refusals of an instance that stays, in the order in which they are reported.
  @final [:overloaded, :undefined_function]
  @refusals [:draining, :not_sent | @final]

  @type result :: {tag :: atom, value :: term}
  @type deadline :: integer | :infinity

  @doc "Calls `attempt` until an instance does not refuse. Returns its route and the result."
  @spec run(Request.t(), (Route.t(), deadline -> result)) :: {Route.t() | nil, result}
  def run(%Request{timeout: timeout} = request, attempt) do
    deadline = if timeout == :infinity, do: :infinity, else: now() + timeout
    run(request, attempt, deadline, [], @restart_time)
  end

  @spec remaining(deadline) :: timeout
  def remaining(:infinity), do: :infinity
  def remaining(deadline), do: max(deadline - now(), 0)

  defp run(request, attempt, deadline, refused, patience) do
    if route = find(request, refused) do
      case attempt.(route, deadline) do
        {:failed, reason} when reason in @refusals ->
          run(request, attempt, deadline, [{route, reason} | refused], patience)

        result ->
          {route, result}
      end
    else
      final = for reason <- @final, {route, ^reason} <- refused, do: {route, {:failed, reason}}

      starting? =
        Server.call_defaults(request.definition.module) != nil and
          not Enum.any?(final, fn {route, _failure} -> route.local? end)

      patience = if starting?, do: @restart_time, else: patience - @poll_interval

      if patience < 0 or remaining(deadline) == 0 or (final != [] and not starting?) do
        List.first(final, {nil, {:failed, :unavailable}})
      else
        Process.sleep(min(@poll_interval, remaining(deadline)))
        run(request, attempt, deadline, refused, patience)
      end
    end
  end

  defp find(request, refused) do
    local = Server.instance(request.definition.module)

    if local && not List.keymember?(refused, local, 0),
      do: local,
      else: find_remote(request, for({route, _reason} <- refused, do: route.dispatcher))
  end

  defp find_remote(%{cluster: nil}, _refused), do: nil

  defp find_remote(%{cluster: cluster, definition: definition}, refused) do
    services = Services.list(cluster, name: definition.name, tag: "rust_service", status: :any)

    {alive, suspect} =
      services |> Enum.reject(&(&1.pid in refused)) |> Enum.split_with(&(&1.status == :alive))

    case if(alive == [], do: suspect, else: alive) do
      [] ->
        nil

      candidates ->
        # This leaves the caller's random number generator alone.
        service = Enum.at(candidates, :erlang.phash2(make_ref(), length(candidates)))
        %Route{dispatcher: service.pid, batches?: "rust_service_v2" in service.tags}
    end
  end

  defp now, do: System.monotonic_time(:millisecond)
end
