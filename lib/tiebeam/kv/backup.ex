defmodule Tiebeam.KV.Backup do
  @moduledoc false
  # Exports and imports the keys. The format and the rules are in
  # `tiebeam_core::leadership::backup`.

  alias Tiebeam.{Leader, Leadership, Native, Table}

  # Number of concurrent writes of an import. They share the syncs of the Raft log.
  @max_concurrency 64

  # Written and deleted after an import. Running supervisors watch it, and load their children.
  @imported "tiebeam/imported"

  @doc "Returns this node's copy of the keys, once it is as recent as `read` demands."
  @spec export(Tiebeam.name(), read :: term, timeout :: non_neg_integer) ::
          {:ok, binary} | {:error, Leader.error()}
  def export(cluster, read, timeout) do
    case Leadership.request(cluster, {:get, "", read}, timeout) do
      {:value, _value} -> GenServer.call(Table.process(cluster), :export, :infinity)
      other -> Leadership.error(other)
    end
  end

  @doc "Writes the keys of a backup, each within `timeout`. Returns how many were written."
  @spec restore(Tiebeam.name(), binary, timeout :: non_neg_integer) ::
          {:ok, non_neg_integer} | {:error, Tiebeam.KV.import_error()}
  def restore(cluster, backup, timeout) do
    with {:ok, current} <- export(cluster, :linear, timeout),
         {:ok, {unordered, ordered}} <- Native.backup_plan(backup, current) do
      written =
        with :ok <- put_all(cluster, unordered, @max_concurrency, timeout),
             do: put_all(cluster, ordered, 1, timeout)

      # A failed import may have written some children.
      announced = announce(cluster, timeout)

      with :ok <- written,
           {:ok, _revision} <- announced,
           do: {:ok, length(unordered) + length(ordered)}
    end
  end

  defp announce(cluster, timeout) do
    with {:ok, _revision} <-
           Leadership.submit(
             cluster,
             {:put, @imported, Leadership.encode(true), :anything},
             timeout
           ),
         do: Leadership.submit(cluster, {:delete, @imported, :anything}, timeout)
  end

  defp put_all(cluster, puts, concurrency, timeout) do
    puts
    |> Task.async_stream(&put(cluster, &1, timeout),
      max_concurrency: concurrency,
      timeout: :infinity
    )
    |> Enum.find_value(:ok, fn {:ok, result} -> if result != :ok, do: result end)
  end

  defp put(cluster, {key, value}, timeout) do
    case Leadership.submit(cluster, {:put, key, value, {:revision, 0}}, timeout) do
      {:ok, _revision} -> :ok
      {:error, {:differs, _revision}} -> {:error, {:conflict, key}}
      error -> error
    end
  end
end
