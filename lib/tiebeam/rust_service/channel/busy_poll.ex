defmodule Tiebeam.RustService.Channel.BusyPoll do
  @moduledoc false
  # Decides whether the owner of a channel polls for a reply. Waking a scheduler takes longer than
  # a quick method, so polling pays while replies come soon and nothing else needs the core.
  #
  # A miss doubles a penalty, and the next `penalty / 16` waits sleep immediately. A hit takes a
  # sixteenth off. `tiebeam_node/src/service/channel/input.rs` has the same rule.

  # Maximum duration of a poll, in microseconds.
  @max_time 250

  @min_penalty 15
  @max_penalty 16_384

  # `deadline` is the end of the current poll.
  defstruct deadline: nil, penalty: @min_penalty, skip: 0

  @type t :: %__MODULE__{}

  @doc """
  Returns `nil` if polling would take the CPU from the service. `cpus` is the number that the
  service may use, which a CPU quota lowers.
  """
  @spec new(pos_integer) :: t | nil
  def new(cpus) do
    available = with :unknown <- :erlang.system_info(:logical_processors_available), do: cpus
    if cpus > 1 and cpus >= available and System.schedulers_online() > 1, do: %__MODULE__{}
  end

  @doc "Records that a request was written."
  @spec sent(t | nil) :: t | nil
  def sent(%{deadline: nil, skip: 0} = poll), do: %{poll | deadline: now() + @max_time}
  def sent(%{deadline: nil, skip: skip} = poll), do: %{poll | skip: skip - 1}
  def sent(poll), do: poll

  @doc "Records that a packet has arrived."
  @spec received(t | nil) :: t | nil
  def received(%{deadline: deadline, penalty: penalty} = poll) when deadline != nil,
    do: %{poll | deadline: nil, penalty: penalty - div(penalty, 16)}

  def received(poll), do: poll

  @doc "Records that a poll has ended without a packet."
  @spec missed(t) :: t
  def missed(poll) do
    penalty = min(2 * poll.penalty, @max_penalty)
    %__MODULE__{penalty: penalty, skip: div(penalty, 16)}
  end

  @doc "Decides what an owner with an empty mailbox does."
  @spec next(t | nil) :: :poll | {:sleep, t | nil}
  def next(%{deadline: deadline} = poll) when deadline != nil do
    cond do
      not idle_vm?() -> {:sleep, %{poll | deadline: nil}}
      now() <= deadline -> :poll
      true -> {:sleep, missed(poll)}
    end
  end

  def next(poll), do: {:sleep, poll}

  @doc "Returns whether no process waits for a scheduler."
  @spec idle_vm?() :: boolean
  def idle_vm?, do: :erlang.statistics(:total_run_queue_lengths) == 0

  defp now, do: :erlang.monotonic_time(:microsecond)
end
