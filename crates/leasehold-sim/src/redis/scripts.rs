//! Runs Lua scripts as Redis does, on Lua 5.1.
//!
//! The simulated server executes the library's real scripts here. `runner.lua` provides the `redis`
//! object, and each command that a script calls goes to the caller's `execute`. `to_lua` and
//! `from_lua` convert between replies and Lua values by the rules of Redis.

use super::resp::{Resp, bulk};
use mlua::{Function, Lua, MultiValue, Value};
use std::cell::RefCell;
use std::collections::BTreeMap;

/// One interpreter serves all servers and runs of a thread, since scripts keep no state.
struct Interpreter {
    lua: Lua,
    runner: Function,
    digests: RefCell<BTreeMap<String, String>>,
    compiled: RefCell<BTreeMap<String, Function>>,
}

thread_local! {
    static INTERPRETER: Interpreter = {
        let lua = Lua::new();
        let runner = lua.load(include_str!("runner.lua")).eval().expect("the runner is valid Lua");
        Interpreter { lua, runner, digests: RefCell::default(), compiled: RefCell::default() }
    };
}

/// Compiles a script, and returns its SHA-1 digest.
pub(super) fn load(source: &str) -> String {
    INTERPRETER.with(|this| {
        if let Some(digest) = this.digests.borrow().get(source) {
            return digest.clone();
        }
        let digest = redis::Script::new(source).get_hash().to_owned();
        let function = this
            .lua
            .load(mutated(source))
            .into_function()
            .expect("the script is valid Lua");
        this.compiled.borrow_mut().insert(digest.clone(), function);
        this.digests
            .borrow_mut()
            .insert(source.to_owned(), digest.clone());
        digest
    })
}

/// Applies the change that `cargo xtask mutants` is testing, if any.
fn mutated(source: &str) -> String {
    match ["LEASEHOLD_LUA_ORIGINAL", "LEASEHOLD_LUA_MUTANT"].map(std::env::var) {
        [Ok(original), Ok(mutant)] => source.replace(&original, &mutant),
        _ => source.to_owned(),
    }
}

/// Runs a loaded script. `args` is the whole `EVAL` or `EVALSHA` command.
pub(super) fn run(
    digest: &str,
    args: &[String],
    mut execute: impl FnMut(&[String]) -> Resp,
) -> Resp {
    let (keys, argv) = args[3..].split_at(super::keyspace::keys(args).len());
    let result = INTERPRETER.with(|this| {
        let script = this.compiled.borrow()[digest].clone();
        let to_table = |texts: &[String]| {
            this.lua
                .create_sequence_from(texts.iter().map(String::as_str))
        };
        this.lua.scope(|scope| {
            let execute = scope.create_function_mut(|lua, values: MultiValue| {
                let args: mlua::Result<Vec<String>> = values.iter().map(to_argument).collect();
                to_lua(lua, execute(&args?))
            })?;
            from_lua(
                this.runner
                    .call((script, execute, to_table(keys)?, to_table(argv)?))?,
            )
        })
    });
    result.expect("the runner catches the errors of scripts")
}

fn to_argument(value: &Value) -> mlua::Result<String> {
    match value {
        Value::Integer(number) => Ok(number.to_string()),
        Value::Number(number) => Ok(number.to_string()),
        Value::String(text) => Ok(text.to_str()?.to_owned()),
        _ => Err(mlua::Error::runtime(
            "command arguments must be strings or integers",
        )),
    }
}

fn to_lua(lua: &Lua, reply: Resp) -> mlua::Result<Value> {
    Ok(match reply {
        Resp::Nil => Value::Boolean(false),
        Resp::Status(text) => Value::Table(lua.create_table_from([("ok", text)])?),
        Resp::Error(text) => Value::Table(lua.create_table_from([("err", text)])?),
        Resp::Int(number) => Value::Number(number as f64),
        Resp::Bulk(text) => Value::String(lua.create_string(text)?),
        Resp::List(items) | Resp::Push(items) => {
            let items: mlua::Result<Vec<_>> =
                items.into_iter().map(|item| to_lua(lua, item)).collect();
            Value::Table(lua.create_sequence_from(items?)?)
        }
    })
}

fn from_lua(value: Value) -> mlua::Result<Resp> {
    Ok(match value {
        Value::Integer(number) => Resp::Int(number),
        Value::Number(number) => Resp::Int(number as i64),
        Value::Boolean(true) => Resp::Int(1),
        Value::String(text) => bulk(text.to_string_lossy()),
        Value::Table(table) => match (table.raw_get("err")?, table.raw_get("ok")?) {
            (Some(error), _) => Resp::Error(error),
            (None, Some(status)) => Resp::Status(status),
            (None, None) => {
                let items = table.sequence_values().map(|item| from_lua(item?));
                Resp::List(items.collect::<mlua::Result<_>>()?)
            }
        },
        _ => Resp::Nil,
    })
}

/// The file name in the header of a loaded script, given its source or its digest.
pub(super) fn file_name(script: &str) -> String {
    INTERPRETER.with(|this| {
        let digests = this.digests.borrow();
        let found = digests.iter().find(|(_, digest)| *digest == script);
        let source = found.map_or(script, |(source, _)| source);
        let mut names = source
            .lines()
            .filter_map(|line| line.strip_prefix("-- ")?.split_once(".lua:"));
        names
            .next_back()
            .map_or(script, |(name, _)| name)
            .to_owned()
    })
}
