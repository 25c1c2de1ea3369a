defmodule Tiebeam.Native.Dirty do
  @moduledoc false
  # Decides whether a long step may use a dirty scheduler. The NIF takes the dirty I/O schedulers,
  # of which there are ten by default, but the application can hold those too. A step that a lease
  # depends on then runs on a normal scheduler: blocking one for milliseconds costs the application
  # less than its locks and its children's state.

  @doc "Returns whether a dirty I/O scheduler is idle, with one to spare for a concurrent job."
  @spec available? :: boolean
  def available? do
    active = List.last(:erlang.statistics(:active_tasks_all))
    active < max(:erlang.system_info(:dirty_io_schedulers) - 1, 1)
  end
end
