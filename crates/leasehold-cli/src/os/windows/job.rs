//! Job objects, which contain a process and all its descendants, and named markers.

use super::{Pid, check_bool, own_handle, to_wide};
use std::io;
use std::os::windows::io::{AsRawHandle, OwnedHandle};
use std::os::windows::process::CommandExt;
use std::process::{Child, Command};
use std::ptr::{null, null_mut};
use windows_sys::Win32::Foundation::{ERROR_MORE_DATA, HANDLE, NTSTATUS, WAIT_TIMEOUT};
use windows_sys::Win32::System::Diagnostics::ToolHelp::{
    CreateToolhelp32Snapshot, PROCESSENTRY32W, Process32FirstW, Process32NextW, TH32CS_SNAPPROCESS,
};
use windows_sys::Win32::System::JobObjects::{
    AssignProcessToJobObject, CreateJobObjectW, JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE,
    JOBOBJECT_EXTENDED_LIMIT_INFORMATION, JobObjectBasicProcessIdList,
    JobObjectExtendedLimitInformation, OpenJobObjectW, QueryInformationJobObject,
    SetInformationJobObject, TerminateJobObject,
};
use windows_sys::Win32::System::Threading::{
    CREATE_SUSPENDED, CreateEventW, OpenEventW, SYNCHRONIZATION_SYNCHRONIZE, SetEvent,
    WaitForSingleObject,
};

const JOB_OBJECT_QUERY: u32 = 4;

/// The exit code of terminated processes: what a Unix shell reports after SIGKILL.
const KILLED_EXIT_CODE: u32 = 137;

#[link(name = "ntdll")]
unsafe extern "system" {
    // The standard library does not expose the thread that `ResumeThread` would need.
    fn NtResumeProcess(process: HANDLE) -> NTSTATUS;
}

/// A job object. No process can leave it, and each new one joins the jobs of its parent, except
/// for the children of a Microsoft Store app.
#[derive(Debug)]
pub struct JobObject(OwnedHandle);

impl JobObject {
    /// Creates a job, or opens the one with this name.
    ///
    /// # Errors
    /// Errors of the operating system.
    pub fn create(name: Option<&str>) -> io::Result<JobObject> {
        let name = name.map(to_wide);
        let name = name.as_ref().map_or(null(), |name| name.as_ptr());
        // SAFETY: the name is NUL-terminated, and the handle is new.
        unsafe { own_handle(CreateJobObjectW(null(), name)) }.map(JobObject)
    }

    /// Opens the job with this name, for [`JobObject::members`].
    pub fn open(name: &str) -> Option<JobObject> {
        // SAFETY: the name is NUL-terminated, and the handle is new.
        unsafe { own_handle(OpenJobObjectW(JOB_OBJECT_QUERY, 0, to_wide(name).as_ptr())) }
            .ok()
            .map(JobObject)
    }

    /// Chooses whether the system terminates the job's processes when its last handle is closed.
    ///
    /// # Errors
    /// Errors of the operating system.
    pub fn kill_on_close(&self, enabled: bool) -> io::Result<()> {
        let mut limits = JOBOBJECT_EXTENDED_LIMIT_INFORMATION::default();
        if enabled {
            limits.BasicLimitInformation.LimitFlags = JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE;
        }

        let class = JobObjectExtendedLimitInformation;
        let size = size_of_val(&limits) as u32;
        let limits = (&raw const limits).cast();
        // SAFETY: the structure matches the class, and has this size.
        check_bool(unsafe { SetInformationJobObject(self.0.as_raw_handle(), class, limits, size) })
    }

    /// Adds a process.
    ///
    /// # Errors
    /// Errors of the operating system.
    pub fn assign(&self, process: &Child) -> io::Result<()> {
        // SAFETY: both handles are open.
        check_bool(unsafe {
            AssignProcessToJobObject(self.0.as_raw_handle(), process.as_raw_handle())
        })
    }

    /// Starts a command in this job. It runs no code before it is inside.
    ///
    /// # Errors
    /// Errors of the operating system.
    pub fn spawn(&self, command: &mut Command) -> io::Result<Child> {
        let mut child = command.creation_flags(CREATE_SUSPENDED).spawn()?;

        // SAFETY: the handle is open.
        let resume = |()| match unsafe { NtResumeProcess(child.as_raw_handle()) } {
            0.. => Ok(()),
            _ => Err(io::ErrorKind::PermissionDenied.into()),
        };
        if let Err(error) = self.assign(&child).and_then(resume) {
            let _ = child.kill();
            return Err(error);
        }

        Ok(child)
    }

    /// Begins to terminate all processes of the job.
    pub fn terminate(&self) {
        // SAFETY: the handle is open.
        unsafe { TerminateJobObject(self.0.as_raw_handle(), KILLED_EXIT_CODE) };
    }

    /// Returns true once the job is known to have no process.
    pub fn is_empty(&self) -> bool {
        self.members().is_ok_and(|members| members.is_empty())
    }

    /// Returns the processes of the job, and of the jobs nested in it.
    ///
    /// # Errors
    /// Errors of the operating system.
    pub fn members(&self) -> io::Result<Vec<Pid>> {
        /// JOBOBJECT_BASIC_PROCESS_ID_LIST begins with two counts of 32 bits.
        const HEADER_LEN: usize = 8 / size_of::<usize>();

        let job = self.0.as_raw_handle();
        let class = JobObjectBasicProcessIdList;
        let mut list = vec![0_usize; 64];

        loop {
            let buffer = list.as_mut_ptr().cast();
            let size = size_of_val(&*list) as u32;
            // SAFETY: the buffer has this size, and the alignment of the structure.
            let result = unsafe { QueryInformationJobObject(job, class, buffer, size, null_mut()) };

            match check_bool(result) {
                Ok(()) => {
                    let ids = list[HEADER_LEN..].iter().take_while(|id| **id != 0);
                    return Ok(ids.map(|id| *id as Pid).collect());
                }
                Err(error) if error.raw_os_error() == Some(ERROR_MORE_DATA as i32) => {
                    list = vec![0; list.len() * 4];
                }
                Err(error) => return Err(error),
            }
        }
    }
}

/// A name that this user's processes can see, while a handle to it is open and it is not revoked.
/// It is a named manual-reset event, and setting the event revokes it. A keeper has one for each
/// claim, by which nested runs find it.
#[derive(Debug)]
pub struct NamedMarker(OwnedHandle);

impl NamedMarker {
    /// Creates or opens the marker.
    ///
    /// # Errors
    /// Errors of the operating system.
    pub fn create(name: &str) -> io::Result<NamedMarker> {
        // SAFETY: the name is NUL-terminated, and the handle is new.
        unsafe { own_handle(CreateEventW(null(), 1, 0, to_wide(name).as_ptr())) }.map(NamedMarker)
    }

    /// Revokes the marker permanently.
    pub fn revoke(&self) {
        // SAFETY: the handle is open.
        unsafe { SetEvent(self.0.as_raw_handle()) };
    }

    /// Returns true if this marker exists and was not revoked.
    pub fn is_valid(name: &str) -> bool {
        // SAFETY: the name is NUL-terminated, and the handle is new.
        let event = unsafe {
            own_handle(OpenEventW(
                SYNCHRONIZATION_SYNCHRONIZE,
                0,
                to_wide(name).as_ptr(),
            ))
        };

        // SAFETY: the handle is open.
        event.is_ok_and(
            |event| unsafe { WaitForSingleObject(event.as_raw_handle(), 0) } == WAIT_TIMEOUT,
        )
    }
}

/// Returns all processes of this host, each with the name of its program.
pub fn processes() -> Vec<(Pid, String)> {
    // SAFETY: the handle is new.
    let snapshot = unsafe { own_handle(CreateToolhelp32Snapshot(TH32CS_SNAPPROCESS, 0)) };
    let Ok(snapshot) = snapshot else {
        return Vec::new();
    };

    let mut entry = PROCESSENTRY32W {
        dwSize: size_of::<PROCESSENTRY32W>() as u32,
        ..Default::default()
    };
    let mut found = Vec::new();

    // SAFETY: the handle is open, and `dwSize` is the size of the structure.
    let mut has_entry = unsafe { Process32FirstW(snapshot.as_raw_handle(), &mut entry) };
    while has_entry != 0 {
        let name = entry
            .szExeFile
            .split(|unit| *unit == 0)
            .next()
            .unwrap_or_default();
        found.push((entry.th32ProcessID, String::from_utf16_lossy(name)));

        // SAFETY: as above.
        has_entry = unsafe { Process32NextW(snapshot.as_raw_handle(), &mut entry) };
    }

    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Stdio;

    #[test]
    fn command_starts_in_job_and_is_terminated_with_it() {
        let job = JobObject::create(None).unwrap();
        let mut shell = Command::new("cmd");
        let mut child = job
            .spawn(shell.stdin(Stdio::piped()).stdout(Stdio::null()))
            .unwrap();
        let _input = child.stdin.take();
        assert!(job.members().unwrap().contains(&child.id()));

        job.terminate();

        assert_eq!(child.wait().unwrap().code(), Some(137));
    }

    #[test]
    fn marker_is_valid_until_revoked_or_dropped() {
        let names =
            ["revoked", "dropped"].map(|kind| format!("leasehold-{kind}-{}", std::process::id()));
        let [revoked, dropped] = names
            .each_ref()
            .map(|name| NamedMarker::create(name).unwrap());
        assert!(names.iter().all(|name| NamedMarker::is_valid(name)));

        revoked.revoke();
        drop(dropped);

        assert!(!names.iter().any(|name| NamedMarker::is_valid(name)));
    }
}
