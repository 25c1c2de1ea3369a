//! Bindings for [`Setting`].

use rustler::NifTaggedEnum;
use tiebeam_core::Setting;

#[derive(NifTaggedEnum)]
enum SettingTerm {
    ClusterId,
    DataDir(Option<String>),
    Zone,
    Query,
    Node,
}

/// `read_setting(setting, text) :: {:ok, value | nil} | {:error, message}`
#[rustler::nif]
fn read_setting(term: SettingTerm, text: &str) -> Result<Option<String>, String> {
    let setting = match &term {
        SettingTerm::ClusterId => Setting::ClusterId,
        SettingTerm::DataDir(home) => Setting::DataDir {
            home: home.as_deref(),
        },
        SettingTerm::Zone => Setting::Zone,
        SettingTerm::Query => Setting::Query,
        SettingTerm::Node => Setting::Node,
    };
    setting.read(text).map_err(|error| error.reason)
}

/// `ends_in_comment(text) :: boolean`
#[rustler::nif]
fn ends_in_comment(text: &str) -> bool {
    Setting::ends_in_comment(text)
}
