defmodule Tiebeam.RustService.Client.StreamBuffer do
  @moduledoc false
  # Receives the replies of one stream, and keeps them until its consumer asks. The VM skips older
  # messages only in a receive for a new reference, so a consumer that received the replies itself
  # would scan its whole mailbox for each. The stream's demand bounds the buffer.

  @doc """
  Starts a buffer, which exits with the caller. It runs `setup`, and keeps all further messages.
  Returns its pid and the result of `setup`.
  """
  @spec start((-> result)) :: {pid, result} when result: term
  def start(setup) do
    consumer = self()

    buffer =
      spawn(fn ->
        Tiebeam.Descendants.Scanner.exempt()
        loop(Process.monitor(consumer), :queue.from_list([setup.()]), nil)
      end)

    {:ok, result} = next(buffer, :infinity)
    {buffer, result}
  end

  @doc "Takes the oldest message. After a timeout, the buffer can only be stopped."
  @spec next(pid, timeout) :: {:ok, term} | {:failed, term}
  def next(buffer, timeout) do
    alias = :erlang.monitor(:process, buffer, alias: :reply_demonitor)
    send(buffer, {__MODULE__, {:next, alias}})

    receive do
      {^alias, message} -> {:ok, message}
      {:DOWN, ^alias, :process, _buffer, reason} -> {:failed, {:down, reason}}
    after
      timeout ->
        Process.demonitor(alias, [:flush])
        receive do: ({^alias, message} -> {:ok, message}), after: (0 -> {:failed, :timeout})
    end
  end

  @spec stop(pid) :: term
  def stop(buffer), do: send(buffer, {__MODULE__, :stop})

  defp loop(monitor, messages, waiting) do
    case waiting && :queue.out(messages) do
      {{:value, message}, messages} ->
        send(waiting, {waiting, message})
        loop(monitor, messages, nil)

      _empty_or_unwanted ->
        receive do
          {__MODULE__, {:next, alias}} -> loop(monitor, messages, alias)
          {__MODULE__, :stop} -> :ok
          {:DOWN, ^monitor, :process, _consumer, _reason} -> :ok
          message -> loop(monitor, :queue.in(message, messages), waiting)
        end
    end
  end
end
