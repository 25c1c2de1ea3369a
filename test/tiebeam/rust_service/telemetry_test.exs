defmodule Tiebeam.RustService.TelemetryTest do
  # The stand-in for `:telemetry` is global.
  use ExUnit.Case, async: false

  alias __MODULE__.Service

  Support.RustService.define(Service, timeout: 30_000)

  test "a restart emits an event" do
    start_supervised!(Service)
    Support.Telemetry.start()
    Support.OsProcess.send_signal(Tiebeam.RustService.os_pid(Service), :KILL)

    assert_receive {[:tiebeam, :rust_service, :restart], %{count: 1, backoff: 0},
                    %{service: Service, reason: {:exited, 137}}}
  end

  test "the handle count emits an event" do
    start_supervised!(Service)
    Support.Telemetry.start()
    Service.nest([1, 2])
    assert_receive {[:tiebeam, :rust_service, :handles], %{count: 2}, %{service: Service}}
    catch_error(Service.abort())
    assert_receive {[:tiebeam, :rust_service, :handles], %{count: 0}, %{service: Service}}
  end

  test "no event is emitted while the application of :telemetry is stopped" do
    start_supervised!(Service)
    Support.Telemetry.start()
    Support.Telemetry.stop_application()
    Service.nest([1, 2])
    Enum.to_list(Service.lines("1"))
    catch_error(Service.abort())
    assert Service.add(1, 2) == 3
    refute_received {[:tiebeam | _], _measurements, _metadata}
  end

  test "each call emits a span" do
    start_supervised!(Service)
    Support.Telemetry.start()

    Service.parse("x")
    Enum.to_list(Service.lines("1"))
    catch_error(Service.panic())
    catch_error(Enum.to_list(Service.lines("")))

    for {function, final_event} <- [
          parse: :stop,
          lines: :stop,
          panic: :exception,
          lines: :exception
        ],
        event <- [:start, final_event] do
      assert_received {[:tiebeam, :rust_service, :call, ^event], _,
                       %{service: Service, function: ^function}}
    end
  end
end
