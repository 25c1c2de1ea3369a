defmodule Tiebeam.Error do
  @moduledoc """
  An error caused by something outside the caller's code. Misuse raises `ArgumentError` instead.

  Match on `:reason`, not on the message:

  - `{:process_taken, name, pid}` - another process is registered under the name that members send
    to.
  - `{:busy, limit}` - the limit on pending broadcasts is reached. Nothing was sent.
  - `{:store, reason}` - the Raft data in `:data_dir` cannot be read.
  - `:left` - this node has left the cluster. Nothing was changed or sent.
  """

  defexception [:reason]

  @typedoc "An error and its reason."
  @type t :: %__MODULE__{reason: reason}

  @typedoc "The error reason."
  @type reason ::
          {:process_taken, name :: atom, pid}
          | {:busy, limit :: pos_integer}
          | {:store, reason :: String.t()}
          | :left

  @impl true
  def message(%__MODULE__{reason: {:process_taken, name, pid}}) do
    "the cluster process name #{inspect(name)} is already registered by #{inspect(pid)}. To " <>
      "run a second cluster on one node, give it a different name, the same on all its nodes: " <>
      "`process: :another`"
  end

  def message(%__MODULE__{reason: {:busy, limit}}) do
    "too many broadcasts in flight, the limit is #{limit}; try again in a second"
  end

  def message(%__MODULE__{reason: {:store, reason}}), do: reason

  def message(%__MODULE__{reason: :left}) do
    "this node has left the cluster; to rejoin, restart the cluster in its supervisor"
  end
end

defimpl Inspect, for: Tiebeam.Error do
  @moduledoc false
  # Supervisors print errors with `inspect`, so include the message with its remedy.
  def inspect(error, _options) do
    "#Tiebeam.Error<#{Kernel.inspect(error.reason)}: #{Exception.message(error)}>"
  end
end
