defmodule Tiebeam.Ring.Handoff do
  @moduledoc false
  # Takes a partition's state from its handler, and finds the argument of its next start. Runs in
  # the partition's process. `tiebeam_core::placement::ring` has the order of a move.

  alias Tiebeam.Codec
  alias Tiebeam.Ring.{Config, Partition, Store}

  @typedoc """
  Where a start finds its state. `:memory` has that of an interrupted predecessor. With `:drop`, a
  stored state is deleted once the handler has started without it.
  """
  @type origin :: :store | {:memory, state :: binary} | {:drop, :unreadable | :outdated}

  @doc "Calls `handoff/1`, and returns the encoded argument."
  @spec take(Partition.t()) :: {:ok, binary} | {:error, String.t()}
  def take(%{config: config} = partition) do
    case config.module.handoff(partition.state) do
      [argument] ->
        limit = config.limits.max_state_bytes

        case Codec.encode(argument) do
          state when byte_size(state) > limit ->
            {:error, "state too large: #{byte_size(state)} bytes, the limit is #{limit}"}

          state ->
            {:ok, state}
        end

      _other ->
        {:error, "handoff/1 must return [argument], with the argument for the next on_own/3"}
    end
  catch
    kind, reason -> {:error, Exception.format_banner(kind, reason, __STACKTRACE__)}
  end

  @doc "Takes the state, and stores it within `timeout` milliseconds."
  @spec save(Partition.t(), timeout :: non_neg_integer) :: :ok | {:error, String.t()} | :lost
  def save(partition, timeout) do
    with {:ok, state} <- take(partition), do: Store.save(partition, state, timeout)
  end

  @doc """
  Calls `start` with the argument for `on_own/3`, and then deletes the stored state. If `start`
  fails, the state stays.
  """
  @spec restore(Partition.t(), origin, (argument :: term -> Partition.t())) ::
          {:ok | :lost, Partition.t()} | :lost
  def restore(%{config: config} = partition, origin, start) do
    with {:ok, keys, stored} <- Store.load(partition) do
      origin = if Config.hands_off?(config), do: origin, else: {:drop, :no_handoff}

      state =
        case origin do
          :store -> stored
          {:memory, state} -> state
          {:drop, _cause} -> nil
        end

      if state, do: Partition.report(partition, {:restoring, :erlang.phash2(state)})
      partition = start.(if state, do: decode!(state), else: config.argument)

      if keys != [] and state == nil do
        cause = with {:drop, cause} <- origin, do: cause, else: (:store -> :incomplete)
        Partition.notice(partition, {:dropped_state, cause}, partition.number)
      end

      {Store.delete(partition, keys), partition}
    end
  end

  defp decode!(state) do
    case Codec.decode(state) do
      {:ok, argument} -> argument
      :error -> raise ArgumentError, "failed to decode the handed-off state"
    end
  end
end
