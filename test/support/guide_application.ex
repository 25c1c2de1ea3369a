defmodule Support.GuideApplication do
  @moduledoc "Plays the reader's application on a peer, and starts the trees of a page in it."

  alias Support.GuideTrees

  @doc "Defines the page's modules, and placeholders for those that it leaves to the reader."
  def define(page) do
    # A page may show two versions of a module.
    Code.put_compiler_option(:ignore_module_conflict, true)
    definitions = GuideTrees.definitions(page)
    Code.eval_quoted(definitions)

    for module <- GuideTrees.modules([definitions, GuideTrees.trees(page)]),
        not Code.ensure_loaded?(module),
        do: placeholder(module)

    :ok
  end

  defp placeholder(MyApp.Billing), do: Support.RustService.define(MyApp.Billing, timeout: 30_000)

  defp placeholder(MyApp.Job), do: Code.require_file("examples/jobs/job.exs")

  defp placeholder(module) do
    body =
      quote do
        use Tiebeam.Ring

        def child_spec(_argument),
          do: %{id: __MODULE__, start: {Agent, :start_link, [&Map.new/0]}}

        def on_own(_partition, _token, _argument), do: {:ok, nil}

        # As a repo. A standalone cluster never calls its witness.
        def query(_sql, _parameters, _options), do: {:error, :placeholder}
      end

    Module.create(module, body, __ENV__)
  end

  @doc """
  Starts a tree, after a cluster if it has none. A cluster that needs other hosts runs standalone.
  Returns the children. The supervisor has this module's name, and exits when any child does.
  """
  def start(tree) do
    {children, _binding} = Code.eval_quoted(tree)
    default = {Tiebeam, name: MyApp.Cluster, expect: 1}
    children = if List.keymember?(children, Tiebeam, 0), do: children, else: [default | children]

    {Tiebeam, options} = List.keyfind(children, Tiebeam, 0)

    Application.put_env(
      :tiebeam,
      :standalone,
      Enum.any?([:voters, :expect, :join, :discovery], &options[&1])
    )

    {:ok, supervisor} =
      Supervisor.start_link(children, strategy: :one_for_one, max_restarts: 0, name: __MODULE__)

    Process.unlink(supervisor)
    children
  end

  @doc "Returns whether a child has started its work, or an outbox has finished it."
  def working?({Tiebeam.Singleton, options}),
    do: is_pid(GenServer.whereis({:via, Tiebeam.Singleton, {options[:cluster], options[:name]}}))

  # With `:away_from`, a pool needs a second node.
  def working?({Tiebeam.Pool, options}) do
    Keyword.has_key?(options, :away_from) or
      Tiebeam.Pool.workers({options[:cluster], options[:name]}) != []
  end

  def working?({Tiebeam.Outbox, options}), do: Tiebeam.Outbox.count(options[:cluster]) == 0

  def working?({Tiebeam.Ring, options}),
    do: Tiebeam.Ring.owned({options[:cluster], options[:name]}) != []

  def working?({MyApp.Billing = service, _options}), do: apply(service, :add, [2, 3]) == 5
  def working?(_child), do: true
end
