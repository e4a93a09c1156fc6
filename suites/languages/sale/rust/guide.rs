//! The code of the fencing guide for Redis. The teller has that for SQL.

use leasehold::Guard;
use redis::{Connection, RedisResult};

pub(crate) fn withdraw_in_redis(guard: &Guard, connection: &mut Connection) -> RedisResult<()> {
    let fence = guard.fence().redis("balance:7");
    let eval = |script: &str| {
        let mut command = redis::cmd("EVAL");
        command
            .arg(script)
            .arg(2)
            .arg(&fence.value_key)
            .arg(&fence.fence_key);
        command.arg(&fence.token).arg(&fence.claim);
        command
    };

    let cents: i64 = eval(fence.read_script).query(connection)?;
    eval(fence.script).arg(cents - 10).exec(connection)
}
