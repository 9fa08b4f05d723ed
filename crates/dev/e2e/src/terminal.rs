//! Runs a program in a pseudo-terminal, types input and reads the screen.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, PoisonError};

use rustix::pty::{OpenptFlags, grantpt, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};

use crate::eventually;

/// A program whose stdin, stdout and stderr are a terminal. Dropping it kills the program.
#[derive(Debug)]
pub struct Terminal {
    child: Child,
    keyboard: File,
    /// The whole output, including escape sequences.
    screen: Arc<Mutex<String>>,
}

impl Terminal {
    /// Starts a program in a new terminal.
    ///
    /// # Panics
    /// If no terminal is available, or the program cannot be run.
    #[must_use]
    pub fn start(command: &mut Command) -> Self {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let ours = openpt(flags).expect("a terminal can be made");
        grantpt(&ours).and_then(|()| unlockpt(&ours)).expect("our terminal");
        let theirs = ioctl_tiocgptpeer(&ours, flags).expect("a terminal has two sides");
        let side = || Stdio::from(theirs.try_clone().expect("a side can be shared"));
        let child =
            command.stdin(side()).stdout(side()).stderr(side()).spawn().expect("the program can be run");
        // `command` would keep its side of the terminal open, and then the end of the output could not be
        // detected.
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        drop(theirs);
        let keyboard = ours.try_clone().expect("a side can be shared").into();
        Self { child, keyboard, screen: watch(ours) }
    }

    /// Sets the size, which is unknown at first.
    ///
    /// # Panics
    /// If the terminal is closed.
    pub fn resize(&self, lines: u16, columns: u16) {
        let size = Winsize { ws_row: lines, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
        tcsetwinsize(&self.keyboard, size).expect("the terminal is there");
    }

    /// Types a line.
    ///
    /// # Panics
    /// If the terminal is closed.
    pub fn type_line(&mut self, line: &str) {
        self.keyboard.write_all(format!("{line}\n").as_bytes()).expect("the terminal is there");
    }

    /// Ends the input with Ctrl+D.
    ///
    /// # Panics
    /// If the terminal is closed.
    pub fn end_input(&mut self) {
        const CONTROL_D: [u8; 1] = [4];
        self.keyboard.write_all(&CONTROL_D).expect("the terminal is there");
    }

    /// The whole output so far.
    #[must_use]
    pub fn text(&self) -> String {
        self.screen.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Waits until the output contains this text.
    ///
    /// # Panics
    /// If it does not within the timeout.
    pub async fn shows(&self, text: &str) {
        let what = format!("{text:?} on the terminal");
        eventually(&what, async || self.text().contains(text).then_some(())).await;
    }

    /// Waits for the end of the program, and returns its exit status and the whole output.
    ///
    /// # Panics
    /// If it does not end within the timeout.
    pub async fn ended(mut self) -> (ExitStatus, String) {
        let status =
            eventually("the program's end", async || self.child.try_wait().expect("our child process")).await;
        // The reading thread holds a reference to the screen until it has read everything.
        eventually("the last of the screen", async || (Arc::strong_count(&self.screen) == 1).then_some(()))
            .await;
        (status, self.text())
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Reads the output until the program's side is closed, which is reported as an error.
fn watch(terminal: OwnedFd) -> Arc<Mutex<String>> {
    let screen = Arc::new(Mutex::new(String::new()));
    let mut terminal = File::from(terminal);
    let shown = screen.clone();
    std::thread::spawn(move || {
        let mut bytes = [0; 4096];
        while let Ok(count @ 1..) = terminal.read(&mut bytes) {
            let text = String::from_utf8_lossy(&bytes[..count]);
            shown.lock().unwrap_or_else(PoisonError::into_inner).push_str(&text);
        }
    });
    screen
}
