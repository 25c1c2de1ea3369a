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

  @doc """
  Stops a local process, unless it has no supervisor. `before_stop` runs just before a supervisor
  with child ids is asked.
  """
  @spec stop(pid, before_stop :: (-> term)) :: {:ok, t | nil} | :unsupervised
  def stop(pid, before_stop \\ fn -> :ok end) do
    with {:parent, parent} when is_pid(parent) and node(parent) == node() <-
           Process.info(pid, :parent),
         {:supervisor, _module, _arity} <- Tiebeam.OTP.initial_call(parent),
         # A supervisor without child ids identifies its children by pid.
         {:error, _reason} <- :supervisor.terminate_child(parent, pid),
         {id, _pid, _type, _modules} <- List.keyfind(:supervisor.which_children(parent), pid, 1),
         {:ok, %{restart: restart}} <- :supervisor.get_childspec(parent, id) do
      before_stop.()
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
        Logger.info(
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
