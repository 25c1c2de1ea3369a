defmodule Mix.Tiebeam.TargetTest do
  use ExUnit.Case

  alias Mix.Tiebeam.Target

  @variables ~w(CARGO_BUILD_TARGET CC NERVES_SDK_SYSROOT TARGET_ABI TARGET_ARCH TARGET_CPU TARGET_OS)

  setup do
    before = for name <- @variables, value = System.get_env(name), do: {name, value}
    Enum.each(@variables, &System.delete_env/1)

    on_exit(fn ->
      Enum.each(@variables, &System.delete_env/1)
      System.put_env(before)
    end)
  end

  test "the variables of Nerves select the target and its linker" do
    System.put_env(%{"TARGET_ARCH" => "arm", "TARGET_OS" => "linux", "TARGET_ABI" => "gnu"})
    assert {Target.cross?(), Target.cargo_env()} == {false, []}
    System.put_env(%{"NERVES_SDK_SYSROOT" => "/sysroot", "CC" => "/toolchain/gcc"})

    for {arch, cpu, abi, target} <- [
          {"aarch64", "cortex_a72", "gnu", "aarch64-unknown-linux-gnu"},
          {"arm", "arm1176jzf_s", "gnueabihf", "arm-unknown-linux-gnueabihf"},
          {"arm", "cortex_a53", "gnueabihf", "armv7-unknown-linux-gnueabihf"},
          {"riscv64", "baseline_rv64", "gnu", "riscv64gc-unknown-linux-gnu"}
        ] do
      System.put_env(%{"TARGET_ARCH" => arch, "TARGET_CPU" => cpu, "TARGET_ABI" => abi})
      assert Target.system().target == target
    end

    assert Target.cargo_env() == [
             {~c"CARGO_BUILD_TARGET", ~c"riscv64gc-unknown-linux-gnu"},
             {~c"CARGO_TARGET_RISCV64GC_UNKNOWN_LINUX_GNU_LINKER", ~c"/toolchain/gcc"}
           ]
  end

  test "CARGO_BUILD_TARGET selects prebuilt files, whatever this machine's glibc" do
    System.put_env("CARGO_BUILD_TARGET", "sparc-sun-solaris")
    assert %{target: "sparc-sun-solaris", glibc: nil} = Target.system()
  end
end
