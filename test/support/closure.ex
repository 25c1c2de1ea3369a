defmodule Support.Closure do
  @moduledoc "Passes a test's function in a stored child specification, which must be plain data."

  @doc "Returns the arguments of `Task.start_link/3` or `Agent.start_link/3` that call a function."
  def arguments(function), do: [__MODULE__, :run, [:erlang.term_to_binary(function)]]

  def run(bytes), do: :erlang.binary_to_term(bytes).()
end
