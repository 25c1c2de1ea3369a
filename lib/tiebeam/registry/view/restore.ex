defmodule Tiebeam.Registry.View.Restore do
  @moduledoc false
  # Registers the entries of `Tiebeam.Registry.View.Offline` in a restarted cluster. It runs in the
  # registry's owner, one batch at a time. The offline table serves all reads and changes until the
  # cluster has caught up with it.

  require Logger

  alias Tiebeam.{Group, Registry}
  alias Tiebeam.Registry.View
  alias Tiebeam.Registry.API.Reason
  alias Tiebeam.Registry.Conflicts.Loser
  alias Tiebeam.Registry.View.{Index, Offline}
  alias Tiebeam.Registry.Writes.Backpressure

  # Entries per batch: a few milliseconds, for which a change waits.
  @batch 64

  # `pending` holds the keys and processes that the cluster has yet to get, and `changed` those
  # that changed since the last batch, newest first.
  @enforce_keys [:instance, :pending]
  defstruct @enforce_keys ++ [changed: []]

  @type t :: %__MODULE__{
          instance: Tiebeam.Table.instance(),
          pending: [{term, pid}],
          changed: [{term, pid}]
        }

  @doc "Begins a restore in the view's instance of the cluster, in place of any unfinished one."
  @spec begin(View.t(), previous :: t | nil) :: {:ok, t} | {:error, term}
  def begin(view, previous) do
    with :ok <- Backpressure.call(view.cluster, {:add_view, view}, instance: view.instance) do
      # A batch may have reached this instance already.
      changed = if previous, do: previous.changed, else: []
      pending = Index.registrations(view.offline, view)
      {:ok, %__MODULE__{instance: view.instance, pending: pending, changed: changed}}
    end
  end

  @doc "Records that the values of a process under a key have changed."
  @spec changed(t | nil, key :: term, pid) :: t | nil
  def changed(nil, _key, _pid), do: nil
  def changed(restore, key, pid), do: %{restore | changed: [{key, pid} | restore.changed]}

  @doc """
  Passes on the changes and the next batch, which grows with the changes so that they cannot
  starve it. Raises or exits if the cluster stops, and may then be repeated.
  """
  @spec step(t, View.t()) :: {:more, t} | :done
  def step(restore, view) do
    {batch, pending} = Enum.split(restore.pending, @batch + length(restore.changed))
    flush(restore, view)
    Enum.each(batch, &sync(view, &1))
    if pending == [], do: :done, else: {:more, %{restore | pending: pending, changed: []}}
  end

  @doc "Passes on the changes, in order: a key may have gone from one process to another."
  @spec flush(t, View.t()) :: :ok
  def flush(restore, view), do: restore.changed |> Enum.reverse() |> Enum.each(&sync(view, &1))

  defp sync(view, {key, pid}) do
    with {:error, reason} <- replace(view, key, pid, Index.values(view.offline, view, key, pid)),
         do: lose(view, key, pid, reason)
  end

  defp replace(view, key, pid, []) do
    with {:error, reason} when reason != :left <- remove(view, key, pid), do: :ok
  end

  defp replace(%{kind: :unique} = view, key, pid, [value]),
    do: Registry.register(view.cluster, key, pid, value, [scope: view.scope] ++ view.conflict)

  defp replace(view, key, pid, values),
    do: Group.join(view.cluster, key, pid, View.pack(values), scope: view.scope)

  @doc "Removes the key of a process from the cluster."
  @spec remove(View.t(), key :: term, pid) :: :ok | {:error, Registry.error()}
  def remove(%{kind: :unique} = view, key, pid),
    do: Registry.unregister(view.cluster, key, scope: view.scope, pid: pid)

  def remove(view, key, pid), do: Group.leave(view.cluster, key, pid, scope: view.scope)

  # The cluster is stopping again.
  defp lose(_view, _key, _pid, :left), do: exit(:left)
  defp lose(view, _key, pid, :noproc), do: Offline.exited(view, pid)

  defp lose(view, key, pid, {:taken, holder}) do
    Offline.put(view, key, pid, [])

    if view.conflict[:on_conflict] == :exit,
      do: Loser.stop(view.cluster, pid, key, holder),
      else: send(pid, {:tiebeam, view.cluster, {:lost, view.scope, key, holder}})
  end

  defp lose(view, key, pid, reason) do
    Logger.warning(
      "#{inspect(view.name)}: failed to restore the key #{inspect(key)}: " <>
        Reason.describe(reason)
    )

    lose(view, key, pid, {:taken, nil})
  end
end
