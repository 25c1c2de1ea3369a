defmodule Support.Browser do
  @moduledoc """
  A headless Chromium, driven over the DevTools protocol. It exits when its pipe closes, so it
  never outlives the test.
  """
  use GenServer

  import ExUnit.Assertions

  alias Support.{Eventually, Scratch}

  @programs ~w(chromium chromium-browser google-chrome)

  @flags ~w(--headless --disable-gpu --disable-quic --no-first-run --disable-background-networking
            --disable-component-update --disable-sync --remote-debugging-pipe)

  @doc "Starts a browser for the duration of the test."
  def start do
    program =
      Enum.find_value(@programs, &System.find_executable/1) ||
        flunk("Chromium is not in PATH: run bin/setup --full")

    sandbox = if System.cmd("id", ["-u"]) == {"0\n", 0}, do: ["--no-sandbox"], else: []
    command = [program, "--user-data-dir=#{Scratch.dir()}" | @flags ++ sandbox]
    start = {GenServer, :start_link, [__MODULE__, command]}
    ExUnit.Callbacks.start_supervised!(%{id: make_ref(), start: start})
  end

  @doc "Opens `url` in a new tab, which hides the others."
  def open(browser, url) do
    %{"targetId" => id} = command(%{browser: browser}, "Target.createTarget", %{url: url})

    %{"sessionId" => session} =
      command(%{browser: browser}, "Target.attachToTarget", %{targetId: id, flatten: true})

    tab = %{browser: browser, sessionId: session}
    await(tab, "location.href === 'about:blank' ? '' : document.readyState", "complete")
    tab
  end

  @doc "Sends a command of the protocol, and returns its result. Numbers are returned as text."
  def command(tab, method, params \\ %{}) do
    {browser, session} = Map.pop!(tab, :browser)
    request = Map.merge(session, %{method: method, params: params})
    assert %{"result" => result} = GenServer.call(browser, request, 120_000)
    result
  end

  @doc "Returns the value of a JavaScript expression."
  def eval(tab, code) do
    reply = command(tab, "Runtime.evaluate", %{expression: code, returnByValue: true})
    refute reply["exceptionDetails"]
    reply["result"]["value"]
  end

  @doc "Returns the rendered text of an element, or an empty text if it is not displayed."
  def text(tab, selector), do: eval(tab, text_of(selector))

  @doc "Waits until an element displays `expected`, a text or a regex. Returns its text."
  def await_text(tab, selector, expected, timeout \\ 60_000),
    do: await(tab, text_of(selector), expected, timeout)

  @doc "Waits until the text that an expression returns matches `expected`."
  def await(tab, code, expected, timeout \\ 60_000) do
    deadline = System.monotonic_time(:millisecond) + timeout

    Eventually.eventually(
      fn ->
        # Each attempt costs the browser a layout.
        Process.sleep(100)
        text = eval(tab, code)
        # The last attempt fails with the text that it has found.
        if System.monotonic_time(:millisecond) > deadline, do: assert(text =~ expected)
        text =~ expected && text
      end,
      2 * timeout
    )
  end

  @doc "Replaces the text of an input, as a user would."
  def type(tab, selector, text) do
    eval(tab, "{ const e = document.querySelector('#{selector}'); e.focus(); e.select() }")
    command(tab, "Input.insertText", %{text: text})
  end

  @doc "Presses a key that has no text."
  def press(tab, key, code) do
    for type <- ["rawKeyDown", "keyUp"],
        event = %{type: type, key: key, windowsVirtualKeyCode: code},
        do: command(tab, "Input.dispatchKeyEvent", event)
  end

  @doc "Sets the width of the window, in CSS pixels."
  def resize(tab, width) do
    metrics = %{width: width, height: 740, deviceScaleFactor: 1, mobile: false}
    command(tab, "Emulation.setDeviceMetricsOverride", metrics)
  end

  defp text_of(selector),
    do:
      "(e => e?.getClientRects().length ? e.innerText : '')(document.querySelector('#{selector}'))"

  # The protocol runs on file descriptors 3 and 4, as a port without standard I/O does.
  @impl true
  def init(command) do
    args = ["-c", ~S(exec "$@" </dev/null >/dev/null 2>&1), "sh" | command]
    options = [:binary, :nouse_stdio, :exit_status, args: args]
    {:ok, %{port: Port.open({:spawn_executable, "/bin/sh"}, options), rest: "", callers: %{}}}
  end

  @impl true
  def handle_call(request, from, state) do
    id = rem(System.unique_integer([:positive, :monotonic]), 1_000_000_000)
    Port.command(state.port, [Tiebeam.Status.JSON.encode(Map.put(request, :id, id)), 0])
    {:noreply, put_in(state.callers["#{id}"], from)}
  end

  @impl true
  def handle_info({_port, {:data, data}}, state) do
    {rest, messages} = List.pop_at(String.split(state.rest <> data, <<0>>), -1)
    {:noreply, Enum.reduce(messages, %{state | rest: rest}, &deliver/2)}
  end

  def handle_info({_port, {:exit_status, status}}, state),
    do: {:stop, {:browser_exited, status}, state}

  # Events have no ID, and are dropped.
  defp deliver(message, state) do
    {:ok, reply} = Tiebeam.Discovery.JSON.decode(message)
    {caller, state} = pop_in(state.callers[reply["id"]])
    if caller, do: GenServer.reply(caller, reply)
    state
  end
end
