defmodule Tiebeam.RustService.Router do
  @moduledoc false
  # Delivers a request to an instance: the local one, otherwise any live one in the cluster. A
  # request is sent again only if it is known not to have started.

  alias Tiebeam.RustService.{Batcher, Request, Server}
  alias Tiebeam.Services

  # How often to look for an instance while there is none, in milliseconds.
  @poll_interval 10

  # How long to keep looking without a local server, in milliseconds: its supervisor may be about
  # to restart it.
  @restart_time 100

  @typedoc "An instance, with its batcher if it is the local one."
  @type route :: {pid, Batcher.t() | nil}

  @type result :: {tag :: atom, value :: term}

  @doc """
  Calls `attempt` with a route and the remaining timeout, until an instance does not fail with
  `:draining` or `:not_sent`. Returns that instance and the result.
  """
  @spec run(Request.t(), (route, timeout -> result)) :: {pid | nil, result}
  def run(%Request{timeout: timeout} = request, attempt) do
    deadline = if timeout == :infinity, do: :infinity, else: now() + timeout
    run(request, attempt, deadline, [], @restart_time)
  end

  defp run(request, attempt, deadline, refused, patience) do
    if route = find(request, refused) do
      {instance, _batcher} = route

      case attempt.(route, remaining(deadline)) do
        {:failed, reason} when reason in [:draining, :not_sent] ->
          run(request, attempt, deadline, [instance | refused], patience)

        result ->
          {instance, result}
      end
    else
      starting? = Server.call_defaults(request.definition.module) != nil
      patience = if starting?, do: @restart_time, else: patience - @poll_interval

      if patience < 0 or remaining(deadline) == 0 do
        {nil, {:failed, :unavailable}}
      else
        Process.sleep(@poll_interval)
        run(request, attempt, deadline, refused, patience)
      end
    end
  end

  defp find(request, refused) do
    local = Server.instance(request.definition.module)
    if local && elem(local, 0) not in refused, do: local, else: find_remote(request, refused)
  end

  defp find_remote(%{cluster: nil}, _refused), do: nil

  defp find_remote(%{cluster: cluster, definition: definition}, refused) do
    services = Services.list(cluster, name: definition.name, tag: "rust_service", status: :any)

    {alive, suspect} =
      services |> Enum.reject(&(&1.pid in refused)) |> Enum.split_with(&(&1.status == :alive))

    case if(alive == [], do: suspect, else: alive) do
      [] -> nil
      # This leaves the caller's random number generator alone.
      candidates -> {Enum.at(candidates, :erlang.phash2(make_ref(), length(candidates))).pid, nil}
    end
  end

  @doc "Sends a message without connecting: an instance that is not connected has exited."
  @spec deliver(pid, term) :: :ok | {:failed, :not_sent}
  def deliver(instance, message) do
    with :noconnect <- Process.send(instance, message, [:noconnect]), do: {:failed, :not_sent}
  end

  defp remaining(:infinity), do: :infinity
  defp remaining(deadline), do: max(deadline - now(), 0)

  defp now, do: System.monotonic_time(:millisecond)
end
