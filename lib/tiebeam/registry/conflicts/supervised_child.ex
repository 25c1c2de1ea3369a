defmodule Tiebeam.Registry.Conflicts.SupervisedChild do
  @moduledoc false
  # Stops a process that lost its name through its supervisor, which then counts no restart.
  #
  # Many names can be lost together. If the children simply exited, they would exhaust their
  # supervisor's restart intensity, because a `:permanent` child that cannot register its name also
  # fails to start. The supervisor is therefore asked to start such a child again. The child's
  # start function sees the current holder, and a failure does not count as a restart.

  @typedoc """
  A stopped child. `id` names the specification that its supervisor still has. A supervisor
  without child ids has forgotten the child, and needs the `argument` of its `start_child`.
  """
  @type t ::
          %{supervisor: pid, id: term, restart: :permanent | :transient}
          | %{supervisor: pid, argument: Supervisor.child_spec() | [term]}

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

  @doc """
  Runs `kill`, which must end the child, and then waits until the supervisor has let go of it.
  Returns the child, unless it is temporary or unsupervised.
  """
  @spec kill(pid, kill :: (-> term)) :: t | nil
  def kill(pid, kill) do
    supervisor = supervisor(pid)
    if supervisor, do: Tiebeam.OTP.request_unlink(supervisor, pid)
    kill.()

    case stop(supervisor, pid) do
      {:ok, nil} -> dynamic_child(supervisor, pid)
      {:ok, child} -> child
      :unsupervised -> nil
    end
  end

  # The supervisor sent the message before its reply to `stop/2`.
  defp dynamic_child(supervisor, pid) do
    receive do
      {:unlinked, ^pid, %{restart: :temporary}} -> nil
      {:unlinked, ^pid, argument} -> argument && %{supervisor: supervisor, argument: argument}
    after
      0 -> nil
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

  @doc """
  Starts a stopped child, unless it is transient and a winner continues its work. Returns an error
  only if another attempt could succeed. `lost_name.txt` has the test vectors shared with Rust.
  """
  @spec restart(t | nil, winner :: pid | nil) :: :ok | {:error, reason :: term}
  def restart(nil, _winner), do: :ok
  def restart(%{restart: :transient}, winner) when winner != nil, do: :ok

  def restart(child, _winner) do
    case start(child) do
      {:error, {:already_started, holder}} when is_pid(holder) -> :ok
      {:error, reason} when reason not in [:running, :restarting, :not_found] -> {:error, reason}
      _started_or_deleted -> :ok
    end
  catch
    :exit, _supervisor_exited -> :ok
  end

  defp start(%{supervisor: supervisor, id: id}), do: :supervisor.restart_child(supervisor, id)

  defp start(%{supervisor: supervisor, argument: %{} = spec}),
    do: DynamicSupervisor.start_child(supervisor, spec)

  defp start(%{supervisor: supervisor, argument: arguments}),
    do: :supervisor.start_child(supervisor, arguments)
end
