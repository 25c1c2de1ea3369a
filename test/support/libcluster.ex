defmodule Support.Libcluster do
  @moduledoc """
  Runs libcluster on a BEAM peer, from the compiled packages in the directory `ELIXIR_PACKAGES`.
  """
  alias Support.Beam

  @doc "Returns the value of the tag `skip` for tests with libcluster: a reason if it is missing."
  def skip do
    not File.dir?(ebin("libcluster")) and "libcluster is not in ELIXIR_PACKAGES"
  end

  @doc "Returns the arguments for a peer that runs libcluster."
  def args do
    logger = Path.join(Application.app_dir(:logger), "ebin")
    ["-pa", ebin("libcluster"), "-pa", ebin("telemetry"), "-pa", logger]
  end

  @doc """
  Starts libcluster with one topology on a peer. The options are those of a topology, such as
  `:connect`.
  """
  def start(peer, strategy, config, opts \\ []) do
    {:ok, _} = Beam.on(peer, Application, :ensure_all_started, [:telemetry])
    {:ok, _} = Beam.on(peer, Application, :ensure_all_started, [:logger])
    topologies = [test: [strategy: strategy, config: config] ++ opts]
    start = {Cluster.Supervisor, :start_link, [[topologies, [name: Test.ClusterSupervisor]]]}
    spec = %{id: Test.ClusterSupervisor, start: start, type: :supervisor}
    {:ok, _} = Beam.start_child(peer, spec)
    :ok
  end

  @doc "Returns the directory of a package's modules."
  def ebin(package), do: Path.join([System.get_env("ELIXIR_PACKAGES", "."), package, "ebin"])
end
