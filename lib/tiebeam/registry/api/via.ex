defmodule Tiebeam.Registry.API.Via do
  @moduledoc false
  # OTP's callbacks for names of the form `{:via, Tiebeam.Registry, name}`.

  import Kernel, except: [send: 2]

  require Logger

  alias Tiebeam.{Registry, Table}
  alias Tiebeam.Descendants.FencedCall
  alias Tiebeam.Registry.API.{Ambiguity, Options, Reason}
  alias Tiebeam.Registry.Reads.{Liveness, Lookup}
  alias Tiebeam.Registry.Writes.Eventual

  # How long a start waits for the name of a holder that has exited or is unreachable, in
  # milliseconds. By then its node is normally declared down, and its Raft session has expired.
  @release_timeout 30_000

  # Maximum backoff between attempts, in milliseconds.
  @max_backoff 250

  # The bootstrap may wait for a rollback, and the rollback for the boot that this start blocks.
  @remedies "For a rollback to end, start the endpoint first, and take strong names and locks " <>
              "only after the boot. If discovery lists nodes that never start Tiebeam, use a " <>
              "DNS name that lists only the nodes that run it. Or set :down_node_timeout, at " <>
              "the risk of an empty Raft group"

  @spec register_name(Registry.via(), pid) :: :yes | :no
  def register_name(name, pid) do
    Ambiguity.check_via!(name)

    {cluster, scope, name, metadata, options} = via(name)
    options = Options.options!(options, [:on_conflict, :resolve])
    options = Options.conflict(cluster, options, :exit)

    case register({cluster, scope, name}, pid, metadata, options) do
      :ok -> :yes
      {:error, {:taken, _holder}} -> :no
      {:error, reason} -> raise ArgumentError, Reason.describe(reason)
    end
  end

  @doc """
  Like `Tiebeam.Registry.register/5`, but retries until the holder is one that the caller can use.
  Libraries link to it, and would exhaust their supervisor's restarts on any other. The options
  must be validated, and include the defaults.
  """
  @spec register({Tiebeam.name(), atom, term}, pid, term, keyword) ::
          :ok | {:error, Registry.error()}
  def register({cluster, scope, name} = via, pid, metadata, options) do
    register =
      if scope == :strong or node(pid) != node(),
        do: &Registry.register/5,
        else: &Eventual.acquire/5

    attempt = fn -> register.(cluster, name, pid, metadata, [{:scope, scope} | options]) end

    with {:error, _reason} = error <- await_group(attempt, via, nil),
         do: retry(error, attempt, via, now() + @release_timeout, 0)
  end

  # The nodes of a cluster boot at different times, and a failed start would fail the boot.
  defp await_group(attempt, {cluster, scope, name} = via, logged) do
    ready? = scope != :strong or Table.Readiness.get(cluster) == :ready
    result = attempt.()

    if not ready? and unavailable?(result) and not match?({:stopping, _}, :init.get_status()) do
      if result != logged do
        Logger.warning(
          "#{inspect(cluster)}: waiting to register the strong name #{inspect(name)}: " <>
            Reason.describe(elem(result, 1)) <> ". " <> @remedies
        )
      end

      FencedCall.sleep(@max_backoff)
      await_group(attempt, via, result)
    else
      result
    end
  end

  defp unavailable?({:error, {:not_founded, _missing}}), do: true
  defp unavailable?(result), do: result in [{:error, :no_quorum}, {:error, :unknown}]

  defp retry(result, attempt, via, deadline, backoff) do
    if transient?(result, via) and now() < deadline do
      FencedCall.sleep(backoff)
      retry(attempt.(), attempt, via, deadline, min(2 * backoff + 1, @max_backoff))
    else
      result
    end
  end

  defp transient?({:error, {:taken, holder}}, {cluster, scope, name}) when is_pid(holder),
    do: Liveness.check(cluster, holder) != :alive or Lookup.find(cluster, scope, name) != holder

  defp transient?({:error, {:busy, _limit}}, _via), do: true
  defp transient?(_result, _via), do: false

  defp now, do: System.monotonic_time(:millisecond)

  @spec unregister_name(Registry.via()) :: :ok
  def unregister_name(name) do
    {cluster, scope, name, _metadata, _options} = via(name)
    Registry.unregister(cluster, name, scope: scope)
    :ok
  end

  @spec whereis_name(Registry.via()) :: pid | :undefined
  def whereis_name(via) do
    {cluster, pid} = find(via)
    Liveness.via_result(cluster, pid)
  end

  @spec send(Registry.via(), message) :: message when message: term
  def send(name, message) do
    {cluster, pid} = find(name)
    if pid == nil or Liveness.remote_exited?(cluster, pid), do: exit({:badarg, {name, message}})
    Kernel.send(pid, message)
  end

  defp find(via) do
    {cluster, scope, name, _metadata, _options} = via(via)

    unless is_atom(scope) do
      Ambiguity.check_via!(via)
      Options.scope!(scope: scope)
    end

    {cluster, Lookup.find(cluster, scope, name)}
  end

  defp via({cluster, name}), do: {cluster, :default, name, nil, []}
  defp via({cluster, scope, name}), do: {cluster, scope, name, nil, []}
  defp via({cluster, scope, name, metadata}), do: {cluster, scope, name, metadata, []}
  defp via({_cluster, _scope, _name, _metadata, _options} = name), do: name
end
