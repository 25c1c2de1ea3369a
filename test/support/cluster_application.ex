defmodule Support.ClusterApplication do
  @moduledoc """
  An application that has a cluster in its own tree. Its argument is that of
  `Tiebeam.start_link/1`.
  """
  use Application

  @doc "Loads and starts it on this node."
  def run(options) do
    :ok =
      :application.load(
        {:application, :with_cluster, mod: {__MODULE__, options}, applications: [:tiebeam]}
      )

    Application.start(:with_cluster)
  end

  @impl true
  def start(_type, options),
    do: Supervisor.start_link([{Tiebeam, options}], strategy: :one_for_one)
end
