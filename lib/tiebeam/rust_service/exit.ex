defmodule Tiebeam.RustService.Exit do
  @moduledoc false
  # Why the OS process of a service exited, with its last output and the methods that had calls.

  defstruct [:cause, output: [], functions: []]

  @type t :: %__MODULE__{cause: term, output: [String.t()], functions: [atom]}

  @signals %{
    1 => "SIGHUP",
    2 => "SIGINT",
    3 => "SIGQUIT",
    4 => "SIGILL",
    5 => "SIGTRAP",
    6 => "SIGABRT",
    8 => "SIGFPE",
    9 => "SIGKILL, possibly for lack of memory",
    11 => "SIGSEGV",
    13 => "SIGPIPE",
    15 => "SIGTERM"
  }

  @doc "Returns the exit of an instance that exited with `reason`."
  @spec of(term) :: t
  def of({:shutdown, %__MODULE__{} = exit}), do: exit
  def of(reason), do: %__MODULE__{cause: reason}

  @doc "Returns the error of a start that ended in this exit."
  @spec start_error(t) :: term
  def start_error(%{cause: {:exited, _status}} = exit), do: {:start_failed, describe(exit)}
  def start_error(exit), do: exit.cause

  @doc "Returns the rest of a sentence whose subject is the service."
  @spec describe(t) :: String.t()
  def describe(%{cause: cause, functions: functions, output: output}) do
    calls =
      if functions != [], do: " during calls to " <> Enum.map_join(functions, ", ", &"`#{&1}`")

    lines = if output != [], do: Enum.join(["; its last output:" | output], "\n    ")
    "#{cause(cause)}#{calls}#{lines}"
  end

  # The wrapper shell reports a signal as 128 plus its number.
  defp cause({:exited, status}) when status in 129..159 do
    name = signal_name(status - 128, :os.type())
    "was killed by signal #{status - 128}#{name && " (#{name})"}"
  end

  defp cause({:exited, status}), do: "exited with status #{status}"
  defp cause({:start_failed, message}), do: "failed to start: #{message}"
  defp cause({:spawn_failed, :e2big}), do: "failed to start: :env exceeds the OS size limit"
  defp cause(:start_timeout), do: "failed to start within :start_timeout"
  defp cause(:not_ready), do: "is not ready yet"
  defp cause(:restart), do: "was asked to restart"
  defp cause(:shutdown), do: "was stopped"
  defp cause(:unresponsive), do: "stopped responding and was killed"

  defp cause({:max_memory, limit}),
    do: "exceeded its :max_memory of #{limit} bytes and was killed"

  defp cause({:stuck, method}),
    do: "was stopped (abandoned calls held all threads of `#{method}` beyond :stuck_timeout)"

  defp cause({:poisoned, method}),
    do: "was stopped (`#{method}` uses a lock that a panic has poisoned)"

  defp cause(reason), do: "failed: " <> Exception.format_exit(reason)

  defp signal_name(7, {:unix, :linux}), do: "SIGBUS"
  defp signal_name(10, {:unix, :darwin}), do: "SIGBUS"
  defp signal_name(number, _os), do: @signals[number]
end
