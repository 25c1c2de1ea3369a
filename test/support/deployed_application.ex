defmodule Support.DeployedApplication do
  @moduledoc "Runs the application of `docs/deploying.md` on a peer, as a release would."

  alias Support.ExclusiveChild
  alias Tiebeam.Plug.Health

  @games {MyApp.Cluster, "games"}

  @doc """
  Evaluates the page's `config/runtime.exs`, and starts its application. Adds a singleton that
  appends to the file in `probe` if it runs twice. Warnings go to `warnings/1`.
  """
  def start(files, {port, file} = _probe) do
    load(files, &{&1, []})
    Logger.configure(level: :warning)
    for id <- :logger.get_handler_ids(), do: :logger.remove_handler(id)
    :ok = :logger.add_handler(:warnings, __MODULE__, %{config: warnings(file)})
    {:ok, _started} = Application.ensure_all_started(:my_app)

    singleton = [cluster: MyApp.Cluster, name: "probe", child: ExclusiveChild.spec(0, port, file)]
    {:ok, _pid} = Supervisor.start_child(MyApp.Supervisor, {Tiebeam.Singleton, singleton})
    :ok
  end

  @doc "Returns the file of warnings that belongs to a probe's file."
  def warnings(file), do: file <> ".warnings"

  @doc false
  def log(%{msg: {:string, text}}, %{config: file}), do: File.write(file, [text, "\n"], [:append])
  def log(_report, _handler), do: :ok

  @doc "Starts the page's supervision tree, in an application whose start never returns."
  def start_and_hang(files) do
    load(files, &{__MODULE__.Hanging, &1})
    spawn(Application, :ensure_all_started, [:my_app])
    :ok
  end

  defmodule Hanging do
    @moduledoc false
    def start(type, application) do
      {:ok, _supervisor} = application.start(type, [])
      Process.sleep(:infinity)
    end
  end

  defp load(files, callback) do
    {:ok, _started} = Application.ensure_all_started(:logger)
    Logger.configure(level: :none)
    config = Config.Reader.eval!("runtime.exs", files["config/runtime.exs"], env: :prod)
    [{module, _binary}] = Code.compile_string(files["lib/my_app/application.ex"])
    spec = [mod: callback.(module), applications: [:tiebeam]]
    :ok = :application.load({:application, :my_app, spec})
    Application.put_all_env(config)
  end

  def ready?,
    do: match?({200, _, _}, Health.answer(Health.init(cluster: MyApp.Cluster), ["serving"]))

  @doc "Returns whether the singleton runs somewhere."
  def singleton?, do: Tiebeam.Singleton.call({MyApp.Cluster, "probe"}, :score) == {:ok, 0}

  def start_games(ids, {port, file}), do: ExclusiveChild.start_all(@games, ids, port, file)

  @doc "Returns the reply of each game to `request`."
  def call_games(ids, request),
    do: for(id <- ids, do: Tiebeam.DynamicSupervisor.call(@games, id, request, timeout: 30_000))
end
