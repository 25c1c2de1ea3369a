defmodule Tiebeam.RustService do
  @moduledoc """
  Defines a module whose functions are the methods of a Rust service.

      defmodule MyApp.Billing do
        use Tiebeam.RustService, otp_app: :my_app, crate: :billing
      end

  `mix tiebeam.gen.service billing` generates this module and its crate. See the guide [Rust
  services](services.md). For service discovery, which is unrelated, see `Tiebeam.Services`.

  The module gets:

  - a function for each method, with its `@doc` and `@spec`, and call options as an optional last
    argument;
  - `child_spec/1` and `start_link/1`, which run the service as an OS process on this host.
    `start_link/1` returns when the service can be called, or with
    `{:error, {:start_failed, message}}` or `{:error, :start_timeout}`.

  If the application is not running, the first call [starts the
  service](services.md#calls-without-the-application). A function raises `ArgumentError` if Rust
  cannot decode an argument, and `Tiebeam.RustService.Error` if the call fails.

  ## Compile-time options

  - `:otp_app` - the application of this module, whose `mix.exs` lists the crate. Required.
  - `:crate` - the name of the crate. Required.
  - `:executable` - the path of a service that Mix does not build. It must run at compile time,
    unless the crate has a contract file. A release includes it, unless the path is absolute and
    outside `priv`.

  ## Options

  These can be given to `use`, in the application environment
  (`config :my_app, MyApp.Billing, ...`) and to `start_link/1`. Later ones take precedence. An
  application's list of children cannot set `:env`, or override `:init_arg`, because a [call
  without the application](services.md#calls-without-the-application) would not see that. If the
  service calls `context.init_arg()`, set that option in `use` or in the environment, if only to
  `nil`.

  - `:init_arg` - any term, which Rust decodes with `Context::init_arg`, or a function that
    returns one at each start. Supervisor reports and start errors do not print it.
  - `:cluster` - the name of a `Tiebeam` cluster. The service joins it, and calls go to instances
    on other nodes when there is no local one.
  - `:timeout` - the default timeout of calls, in milliseconds or `:infinity`. Default: 5,000.
  - `:start_distribution` - whether to start distribution if this node is not distributed: on the
    loopback interface, with a random cookie. If no epmd is running, it also starts one, which
    runs until `epmd -kill`. Only a service that uses its node needs this. Default: `false`.
  - `:hidden` - whether the service's node stays out of `Node.list/0`. Set it to `false` for
    `:pg`, `:global` and `Phoenix.PubSub`. Default: `true`.
  - `:threads` - the maximum number of calls of each blocking method that run at a time. Default:
    the number of CPUs.
  - `:busy_poll` - whether the VM and the service may poll for a quick reply or request, for up to
    250 µs, instead of sleeping. This trades CPU time for latency. They stop by themselves where it
    does not pay, as on a shared core. They never poll under a CPU quota, nor does the VM while
    processes wait for a scheduler. Default: `true`.
  - `:max_calls` - the maximum number of running and queued calls of each method. Further calls
    fail with `:overloaded`. Default: 10,000.
  - `:max_handles` - the maximum number of open handles. Default: 100,000.
  - `:max_memory` - the memory in bytes beyond which the OS process is killed and replaced. Mapped
    files, subprocesses, unreferenced handles and memory that the system allocator has freed do
    not count. Default: no limit.
  - `:drain_timeout` - the time for running calls to finish at shutdown, in milliseconds. Default:
    10,000.
  - `:start_timeout` - the time for the service to initialize, in milliseconds. Default: 60,000.
  - `:stuck_timeout` - how long abandoned calls may hold all threads of a method, and how long the
    process may be unresponsive, before it is replaced. In milliseconds, or `:infinity`, as under
    a debugger. Default: 30,000.
  - `:on_crash` - `:restart` replaces a failed OS process with backoff. With `:exit`, the child
    exits instead, and its supervisor decides. Default: `:restart`.
  - `:env` - environment variables for the service, as in `Tiebeam.Command`.

  ## Call options

  - `:timeout` - overrides the default. For a stream, it applies to each item.
  - `:traceparent` - a W3C `traceparent`; an invalid one raises. Default: the `Logger` metadata of
    that name if it is valid, or the current OpenTelemetry span.
  - `:max_demand` - for a stream, the maximum number of items that Rust produces ahead of the
    consumer. A consumer that halts drops them. Default: 1, which is the item that the consumer
    waits for. With `#[service(read_ahead)]` it is 32, growing up to 8,192 for a fast consumer.

  ## Queues

  Each method has one queue, so its calls start in order of arrival, and delay no other method.
  Calls that run at the same time can still finish in any order; a `fn` with `threads: 1` runs
  strictly one after another.

  Iterators and streams run as tasks, and must be `Send`. Each enumeration calls the method.
  Without `#[service(read_ahead)]`, `Enum.take/2` loses no item of a cursor or a queue.

  Beyond [2 MiB](#module-limits) of queued arguments per method, calls wait in the VM, so
  a burst does not fill the service's memory. Large arguments and replies travel in parts, and
  calls of other methods overtake them. A queued call may report an invalid argument only when its
  turn comes.

  ## Limits

  These apply besides the [main limits](limits.md#rust-services):

  | quantity | limit | notes |
  |---|---|---|
  | nesting of a typed argument | 128 levels | the call raises `ArgumentError` |
  | nesting of a typed reply | 1,024 levels | each list, map and tuple counts. The call fails with `{:bad_reply, text}` |
  | iterators of a method that block at a time | 64 | or `:threads`, if that is higher. Further iterators wait |
  | items of a stream called by RPC | 1,000,000 | at most 64 MiB. The call fails with `{bad_reply, Text}` |
  | requests that a local method has received but not started | 2 MiB | plus one request. Further requests wait in the VM, and count towards `:max_calls` |
  | unconsumed batches per stream | 32 | a batch ends after 64 KiB. The producer waits |
  | requests that a local instance has not read | 1 GiB | further calls fail with `:overloaded` |
  | queued log entries | 4 MiB each for errors, other events and output | further entries are dropped and counted |
  | output that is not yet queued | 8 MiB, and then 20,000 lines or 4 MiB | the oldest is dropped and counted, so the last lines explain an exit |
  | delayed log entries | 2,000 or 16 MiB each for errors and other levels | the last quarter is reserved for warnings. Further entries are dropped and counted |

  ## Handles and failures

  | failure | result |
  |---|---|
  | nobody receives a reply or an item | its handles are closed |
  | a handle's owner exits, or its node disconnects | the handle is closed; running calls keep the value |
  | a value's `Drop` blocks or panics | methods are unaffected; `Tiebeam.RustService.Handle.close/2` waits for the `Drop` |
  | a call meets a poisoned lock | the handle that holds the lock is closed; if no handle holds the lock, the service restarts |

  ## Instances

  With `:cluster`, a call can go to another node's instance of the crate. A child with an
  `:init_arg` serves only its own module, and a library's child only that library.

  ## Subprocesses

  The programs that a service starts do not inherit the cookie or the init argument. Before it
  initializes the service, `run` removes `TIEBEAM_COOKIE`, `RELEASE_COOKIE`, `TIEBEAM_INIT_ARG` and
  every variable that contains `-setcookie` from its environment.

  A service's threads come and go, so `PR_SET_PDEATHSIG` does not suit its child processes.

  ## Stacks

  A method has 8 MiB of stack, like a main thread, and an overflow aborts the service. For more, set
  `RUST_MIN_STACK` in bytes, as in `env: %{"RUST_MIN_STACK" => "67108864"}`. Your runtime's
  `thread_stack_size` applies only to tasks that you spawn yourself.

  ## Restarts and stops

  The first restart is immediate. The delay then doubles from 50 ms to 1 s, or to 4 s while starts
  fail, and resets after 5 s of uptime.

  A supervised service ignores SIGTERM, which systemd sends to a whole unit, so later children can
  call it while they shut down. To replace the process, call `restart/1`.

  The OS process is killed 5 s after `:drain_timeout`. Abandoned calls delay a stop by at most a
  tenth of that timeout. Abandoned calls and open streams delay a restart by one second.

  An instance that a call has started stops when the compilation ends, when the service's
  configuration changes, or when a supervisor starts the service. `runtime.exs` thus still
  applies. Its handles are lost. During the application's boot, only the earlier steps of the boot
  itself, such as `runtime.exs`, start such an instance.

  Any other call that comes before the supervisor has started the service fails with `:unavailable`,
  as a peer's `:erpc` call may during a rollout.

  ## Logs

  `RUST_LOG` also takes the level names of `Logger`. The level defaults to `info`, and to `debug`
  for your crate if that is the level of `Logger`. A field with a reserved name gets a prefix in
  the metadata, as in `:rust_function`.

  A remote service logs the caller's `:request_id` and `traceparent`, and no other metadata.

  A log handler drops all entries beyond its burst limit, so a service's bursts are joined and
  delayed. Running services use at most two thirds of that limit, and stopping services a tenth. A
  stop waits up to a second for the service's delayed entries, the most severe first. A long backlog
  is joined, and keeps only `:service` as metadata. A warning counts any lines that remain.
  """

  alias Mix.Tiebeam.ServiceModule
  alias Tiebeam.RustService.{Client, Contract, Definition, Handle, Server}
  alias Tiebeam.RustService.Router.OnDemand

  @typedoc "A [call option](#module-call-options)."
  @type call_option ::
          {:timeout, timeout} | {:traceparent, String.t()} | {:max_demand, pos_integer}

  @doc false
  defmacro __using__(options) do
    quote bind_quoted: [options: options] do
      Code.eval_quoted(Tiebeam.RustService.__define__(__MODULE__, options), [], __ENV__)
    end
  end

  @doc false
  @spec __define__(module, keyword) :: Macro.t()
  def __define__(module, options) do
    {definition, contract} = ServiceModule.prepare!(Definition.new!(module, options), options)

    quote do
      @doc """
      Returns a child specification for the service. See `Tiebeam.RustService` for the options.
      """
      @spec child_spec(keyword) :: Supervisor.child_spec()
      def child_spec(options), do: Server.child_spec(unquote(Macro.escape(definition)), options)

      @doc "Starts the service. See `Tiebeam.RustService` for the options."
      @spec start_link(keyword) :: GenServer.on_start()
      def start_link(options \\ []) do
        definition = unquote(Macro.escape(definition))

        with :ok <- OnDemand.check_reachable(definition, options),
             do: Server.start_link(definition, options)
      end

      defoverridable child_spec: 1

      # Mix recompiles a dependency if the application changes the executable that it supplies.
      _ = Application.compile_env(unquote(definition.otp_app), :tiebeam_services)

      # `mix test --stale` does not call `__mix_recompile__?/0` in a test file.
      if Path.extname(__ENV__.file) == ".exs",
        do: @external_resource(unquote(ServiceModule.executable(definition)))

      @doc false
      def __mix_recompile__?,
        do:
          ServiceModule.recompile?(
            __service__(),
            unquote(ServiceModule.digest(definition, contract))
          )

      @doc false
      def __service__, do: unquote(Macro.escape(Definition.without_env(definition)))

      unquote_splicing(Contract.functions(contract))
    end
  end

  @doc """
  Replaces the service's OS process, after its running calls have finished. New calls wait for the
  new process, and streams that are still open after a second fail. `recompile/0` in IEx does this
  when the executable has changed.
  """
  @spec restart(module) :: :ok | {:error, term}
  defdelegate restart(service), to: Server

  @doc """
  Returns the OS pid of the local instance of a service. During a restart, it waits for the next
  start, and returns `nil` if that fails.
  """
  @spec os_pid(module) :: pos_integer | nil
  defdelegate os_pid(service), to: Server

  @doc """
  Monitors the OS process that holds a handle, or a service's local one. When that process exits,
  and its state and handles are lost, the caller gets `{:DOWN, ref, :process, _, _}`. If it has
  exited already, or no instance runs, the message comes at once. Closing a handle sends none.

  For a module, this waits during a restart, as `os_pid/1` does. Call it before the calls that set
  up the state. `Process.demonitor/2` removes the monitor.

  ## Example

  This server loads a value at boot, and again after each restart of the service:

  ```elixir
  # lib/my_app/catalog.ex
  defmodule MyApp.Catalog do
    use GenServer

    require Logger

    def start_link(_options), do: GenServer.start_link(__MODULE__, nil)
    def get, do: :persistent_term.get(__MODULE__)

    @impl true
    def init(nil), do: {:ok, load()}

    @impl true
    def handle_info({:DOWN, monitor, :process, _pid, _reason}, monitor), do: {:noreply, load()}
    def handle_info(:retry, nil), do: {:noreply, load()}

    defp load do
      catalog = MyApp.Shop.open()
      :persistent_term.put(__MODULE__, catalog)
      Tiebeam.RustService.monitor(catalog)
    rescue
      error in Tiebeam.RustService.Error ->
        Logger.warning("failed to load the catalog: " <> Exception.message(error))
        Process.send_after(self(), :retry, 1_000)
        nil
    end
  end
  ```

  List this child after the service. The child retries because the service can crash again during
  the load, and a child that raised each time would soon stop its supervisor. Until a load succeeds,
  calls with the old handle fail with `{:bad_handle, :stale}`; before the first successful load,
  `get/0` raises. For state without a handle, monitor the service's module instead.
  """
  @spec monitor(module | Handle.t()) :: reference
  def monitor(service) when is_atom(service), do: Server.monitor(service)
  def monitor(handle), do: Handle.monitor(handle)

  @doc "Returns the number of open handles in the instance that a call reaches, or 0 without one."
  @spec handle_count(module) :: non_neg_integer
  def handle_count(service) do
    Client.builtin(service.__service__(), :count, [], [])
  rescue
    error in Tiebeam.RustService.Error ->
      if error.reason in [:unavailable, :undefined_function],
        do: 0,
        else: reraise(error, __STACKTRACE__)
  end
end
