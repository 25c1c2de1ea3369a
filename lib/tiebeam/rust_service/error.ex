defmodule Tiebeam.RustService.Error do
  @moduledoc """
  Raised when a call to a Rust service fails. An `Err` that a method returns is not a failure: the
  caller gets `{:error, reason}`.

  | `:reason` | meaning | has the method run? |
  |---|---|---|
  | `:unavailable` | no instance is running | no |
  | `:overloaded` | the method is at its limit of `:max_calls`, or the channel's queue is full | no |
  | `:undefined_function` | the instance was built without this function | no |
  | `{:system_limit, message}` | the arguments are too large | no |
  | `:timeout` | no reply in time; the call is cancelled | maybe |
  | `{:down, reason}` | the instance exited or was disconnected | maybe |
  | `{:panic, message}` | the method panicked | yes |
  | `{:bad_reply, message}` | the result is not a valid Elixir value, or could not be sent | yes |
  | `{:error, reason}` | the method returned `Err` instead of a stream | yes |

  For a local instance, the reason in `{:down, reason}` is usually one of:

  - `{:exited, status}` - the process exited. For a signal, the status is 128 plus its number.
  - `:unresponsive`, `{:stuck, method}`, `{:poisoned, method}` - the process
    [was replaced](services.md#supervision).
  - `:restart` - a restart interrupted a stream.
  """

  defexception [:service, :function, :arity, :node, :reason, :detail]

  @typedoc """
  A failed call. `:node` is the node of the instance, if one was found, or this node for a local
  instance outside a cluster. `:detail` describes the exit of a local instance.
  """
  @type t :: %__MODULE__{
          service: module,
          function: atom,
          arity: arity,
          node: node | nil,
          reason: reason,
          detail: String.t() | nil
        }

  @typedoc "Why a call failed."
  @type reason ::
          :unavailable
          | :overloaded
          | :undefined_function
          | :timeout
          | {:down | :error, term}
          | {:panic | :bad_reply | :system_limit, String.t()}

  @impl true
  def message(%__MODULE__{} = error),
    do: Exception.format_mfa(error.service, error.function, error.arity) <> " " <> explain(error)

  defp explain(%{reason: :unavailable, detail: detail}) when detail != nil,
    do: "timed out waiting for a restart: the service " <> detail

  defp explain(%{detail: detail}) when detail != nil, do: "failed: the service " <> detail
  defp explain(%{reason: {:down, :restart}}), do: "failed: the service was restarted"
  defp explain(%{reason: {:system_limit, message}}), do: "failed: " <> message

  defp explain(%{reason: :unavailable, service: service}) do
    "failed: no instance of the service is running; add #{inspect(service)} to a supervisor, " <>
      "or set the option :cluster to call instances on other nodes"
  end

  defp explain(%{reason: :overloaded, node: node}),
    do:
      "failed: too many calls are queued on #{node}; retry later, or raise :threads or :max_calls"

  defp explain(%{reason: :undefined_function, node: node}),
    do: "is not defined by the service on #{node}; deploy a version that has it"

  defp explain(%{reason: :timeout}), do: "timed out; raise the option :timeout if it needs longer"

  defp explain(%{reason: {:down, reason}, node: node}),
    do: "failed: #{node} went down (#{inspect(reason)})"

  defp explain(%{reason: {:panic, message}}), do: "panicked: " <> message
  defp explain(%{reason: {:bad_reply, message}}), do: "failed to reply: " <> message
  defp explain(%{reason: {:error, reason}}), do: "failed: " <> inspect(reason)
  defp explain(%{reason: reason}), do: "failed: " <> inspect(reason)
end
