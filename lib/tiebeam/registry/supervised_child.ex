defmodule Tiebeam.Registry.SupervisedChild do
  @moduledoc false
  # Stops a process that lost its name through its supervisor, which then counts no restart.
  #
  # Many names can be lost together. If the children simply exited, they would exhaust their
  # supervisor's restart intensity, because a `:permanent` child that cannot register its name also
  # fails to start. A supervisor with child ids is therefore asked to restart such a child once. The
  # child's start function sees the current holder, and a failure does not count as a restart.

  require Logger

  @typedoc "A stopped child whose supervisor still has its specification."
  @type t :: %{supervisor: pid, id: term, restart: :permanent | :transient}

  @doc "Returns the supervisor of a live local process, or `nil`."
  @spec supervisor(pid) :: pid | nil
  def supervisor(pid) do
    with {:parent, parent} when is_pid(parent) and node(parent) == node() <-
           Process.info(pid, :parent),
         {:supervisor, _module, _arity} <- Tiebeam.OTP.initial_call(parent) do
      parent
    else
      _other -> nil
    end
  end

  @doc "Makes a supervisor terminate a child."
  @spec stop(supervisor :: pid | nil, pid) :: {:ok, t | nil} | :unsupervised
  def stop(nil, _pid), do: :unsupervised

  def stop(parent, pid) do
    # A supervisor without child ids identifies its children by pid.
    with {:error, _reason} <- :supervisor.terminate_child(parent, pid),
         {id, _pid, _type, _modules} <- List.keyfind(:supervisor.which_children(parent), pid, 1),
         {:ok, %{restart: restart}} <- :supervisor.get_childspec(parent, id) do
      :supervisor.terminate_child(parent, id)
      {:ok, if(restart != :temporary, do: %{supervisor: parent, id: id, restart: restart})}
    else
      :ok -> {:ok, nil}
      _other -> :unsupervised
    end
  catch
    # The supervisor has exited, normally along with its children.
    :exit, _reason -> :unsupervised
  end

  @spec restart(t) :: :ok
  def restart(%{supervisor: supervisor, id: id}) do
    case :supervisor.restart_child(supervisor, id) do
      {:error, {:already_started, _holder}} ->
        :ok

      {:error, reason} when reason not in [:running, :restarting] ->
        Logger.warning(
          "failed to restart child #{inspect(id)} " <>
            "after it lost its name: #{Exception.format_exit(reason)}"
        )

      _started ->
        :ok
    end
  catch
    :exit, _supervisor_exited -> :ok
  end
end
