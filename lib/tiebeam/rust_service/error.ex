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
  | `{:bad_handle, reason}` | see below | no |
  | `:timeout` | no reply in time; the call is cancelled | maybe |
  | `{:down, reason}` | the instance exited or was disconnected | maybe |
  | `{:panic, message}` | the method panicked | yes |
  | `{:bad_reply, message}` | the result is not a valid Elixir value, or could not be sent | yes |
  | `{:too_many_handles, limit}` | the result would exceed `:max_handles` | yes |
  | `{:error, reason}` | the method returned `Err` instead of a stream | yes |

  For a local instance, the reason in `{:down, reason}` is usually one of:

  - `{:exited, status}` - the process exited. For a signal, the status is 128 plus its number.
  - `:unresponsive`, `{:stuck, method}`, `{:poisoned, method}`, `{:max_memory, limit}` - the
    process [was replaced](services.md#supervision).
  - `:restart` - a restart interrupted a stream.

  The reason in `{:bad_handle, reason}` is one of:

  - `:closed` - the handle was closed, its owner exited or was disconnected, or a panic poisoned
    a lock in its value.
  - `:stale` - its instance has restarted or stopped.
  - `:unreachable` - the node of its instance is down or cannot be reached.
  - `:other_instance` - it belongs to another crate or library, to a module with its own
    `:init_arg`, or to another instance than the call's first handle.
  - `{:wrong_type, expected, actual}` - it refers to another Rust type.
  """

  defexception [:service, :function, :arity, :node, :reason, :detail, :application]

  @typedoc """
  A failed call. `:node` is the node of the instance, if one was found, or this node for a local
  instance outside a cluster. `:detail` describes the exit or the failed start of a local one.
  `:application` is the service's application, if no instance runs and it is not started.
  """
  @type t :: %__MODULE__{
          service: module,
          function: atom,
          arity: arity,
          node: node | nil,
          reason: reason,
          detail: String.t() | nil,
          application: atom
        }

  @typedoc "Why a call failed."
  @type reason ::
          :unavailable
          | :overloaded
          | :undefined_function
          | :timeout
          | {:down | :error | :bad_handle, term}
          | {:too_many_handles, pos_integer}
          | {:panic | :bad_reply | :system_limit, String.t()}

  @impl true
  def message(%__MODULE__{} = error),
    do: Exception.format_mfa(error.service, error.function, error.arity) <> " " <> explain(error)

  defp explain(%{reason: :unavailable, detail: detail, application: app})
       when detail != nil and app != nil,
       do: "failed: the application #{inspect(app)} is not started, and the service " <> detail

  defp explain(%{reason: :unavailable, detail: detail}) when detail != nil,
    do: "timed out waiting for a restart: the service " <> detail

  defp explain(%{detail: detail}) when detail != nil, do: "failed: the service " <> detail
  defp explain(%{reason: {:down, :restart}}), do: "failed: the service was restarted"
  defp explain(%{reason: {:system_limit, message}}), do: "failed: " <> message

  defp explain(%{reason: :unavailable, application: app, service: service}) when app != nil do
    "failed: the application #{inspect(app)} is not started; call " <>
      "Application.ensure_all_started(#{inspect(app)}), or add #{inspect(service)} to a supervisor"
  end

  defp explain(%{reason: :unavailable, service: service}) do
    "failed: no instance of the service is running; retry if its application is starting. " <>
      "Otherwise add #{inspect(service)} to a supervisor, before its callers, or set the option " <>
      ":cluster to call instances on other nodes"
  end

  defp explain(%{reason: :overloaded, node: node}) do
    "failed: too many calls are queued on #{describe(node)}; retry later, or raise :threads or " <>
      ":max_calls"
  end

  defp explain(%{reason: :undefined_function, node: node}),
    do: "is not defined by the service on #{describe(node)}; deploy a version that has it"

  defp explain(%{reason: :timeout}), do: "timed out; raise the option :timeout if it needs longer"

  defp explain(%{reason: {:down, reason}, node: :nonode@nohost}),
    do: "failed: the service went down (#{inspect(reason)})"

  defp explain(%{reason: {:down, reason}, node: node}),
    do: "failed: #{node} went down (#{inspect(reason)})"

  defp explain(%{reason: {:too_many_handles, limit}}),
    do:
      "failed: the service is at its limit of #{limit} handles; close some, or raise :max_handles"

  defp explain(%{reason: {:bad_handle, reason}}), do: "failed: " <> bad_handle(reason)
  defp explain(%{reason: {:panic, message}}), do: "panicked: " <> message
  defp explain(%{reason: {:bad_reply, message}}), do: "failed to reply: " <> message
  defp explain(%{reason: {:error, reason}}), do: "failed: " <> inspect(reason)
  defp explain(%{reason: reason}), do: "failed: " <> inspect(reason)

  defp describe(:nonode@nohost), do: "this node"
  defp describe(node), do: node

  defp bad_handle(:closed), do: "the handle is closed, or its owner has exited"
  defp bad_handle(:stale), do: "the handle is from before a restart or stop of the service"
  defp bad_handle(:unreachable), do: "the node that holds the handle is down or unreachable"

  defp bad_handle(:other_instance),
    do: "a handle belongs to another service or instance, or is from before a restart"

  defp bad_handle({:wrong_type, expected, actual}),
    do: "the handle has the wrong type: expected Handle<#{expected}>, got Handle<#{actual}>"

  defp bad_handle(reason), do: "invalid handle (#{inspect(reason)})"
end
