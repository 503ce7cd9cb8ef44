//! Extended registers in the frames of signal handlers that are running while their process moves.
//!
//! A frame has the layout of the processor on which the signal arrived. If it is longer than the next kernel expects, sigreturn(2)
//! silently restores only x87 and SSE; and components that lie elsewhere there are read from the wrong place. So a frame is cut
//! to what is in use, which leaves it valid on both nodes.

use reasons::Reason;
use sys::processor::{Component, xsave_components};
use sys::{ptrace, vm};

use super::extended_registers::{HEADER, HEADER_END, LEGACY, PKRU, TILES, word};
use crate::ImageError;
use crate::capture::maps::{self, Line};

/// Places in an area of `struct _fpx_sw_bytes`: its mark, the components that it has room for, and its length.
const MARK: usize = 464;
const COMPONENTS: usize = 472;
const LENGTH: usize = 480;
/// `FP_XSTATE_MAGIC1`, and `FP_XSTATE_MAGIC2`, which follows the area.
const MAGIC: [&[u8; 4]; 2] = [b"SXPF", b"EXPF"];
/// Distances below the area of the `ucontext_t`, and of its stack pointer, its pointer to the area, and its signal mask.
const CONTEXT: usize = 448;
const SAVED_RSP: usize = 288;
const POINTER: usize = 224;
const SAVED_MASK: usize = 152;
/// Most stack that a handler is taken to use, and most handlers that interrupt each other.
const SEARCHED_BYTES: u64 = 128 << 10;
const NESTED_MAX: usize = 64;

/// Makes the frames of the stopped `threads` of process `pid` valid on a processor with the components `there`, too.
///
/// # Errors
/// [`ImageError::Stays`] if a frame has data for which that processor has another place, or none.
pub fn fit(
    pid: i32,
    threads: impl Iterator<Item = i32>,
    there: &[Component],
) -> Result<(), ImageError> {
    if there == xsave_components() {
        return Ok(());
    }
    let step = |source| ImageError::step("adapt the frames of signal handlers", pid)(source);
    let lines = maps::read(pid).map_err(step)?;
    let has_keys = || maps::read_with_flags(pid).is_ok_and(|all| all.iter().any(|of| of.key != 0));
    for tid in threads {
        let mut context = Context {
            rsp: ptrace::registers(tid).map_err(step)?.rsp,
            mask: ptrace::signal_mask(tid).map_err(step)?,
        };
        for frame in std::iter::from_fn(|| context.leave_handler(pid, &lines)).take(NESTED_MAX) {
            let is_short = there
                .iter()
                .any(|of| frame.area.len() - MAGIC[1].len() <= of.offset.saturating_add(of.bytes));
            let has_no_data = |new: &[u8]| {
                word(new, HEADER).is_some_and(|used| used & !(LEGACY | 1 << PKRU) == 0)
            };
            match cut(frame.area, xsave_components(), there, has_keys) {
                Some(new) if frame.is_live => _ = vm::write(pid, frame.at, &new).map_err(step)?,
                Some(new) if is_short || has_no_data(&new) => {}
                _ => {
                    return Err(ImageError::Stays {
                        pid,
                        reason: Reason::InHandler,
                    });
                }
            }
        }
    }
    Ok(())
}

/// The area of XSAVE in a frame, and its address.
struct Frame {
    at: u64,
    area: Vec<u8>,
    /// Whether its handler surely runs. A frame whose handler has returned may linger among live data, and must not be written.
    is_live: bool,
}

/// The stack pointer and the signal mask of running code.
struct Context {
    rsp: u64,
    mask: u64,
}

impl Context {
    /// Returns the next frame on the stack, and becomes the context that its signal has interrupted.
    fn leave_handler(&mut self, pid: i32, lines: &[Line]) -> Option<Frame> {
        let Context { rsp, mask } = *self;
        let line = lines.iter().find(|of| (of.start..of.end).contains(&rsp))?;
        let mut stack = vec![0; (line.end - rsp).min(SEARCHED_BYTES) as usize];
        vm::read(pid, rsp, &mut stack).ok()?;
        let first = CONTEXT + (rsp.next_multiple_of(64) - rsp) as usize;
        (first..stack.len()).step_by(64).find_map(|start| {
            let area = &stack[start..];
            let area = area.get(..word(area, LENGTH)? as u32 as usize + 4)?;
            let saved_mask = word(&stack, start - SAVED_MASK)?;
            let is_frame = area.len() > HEADER_END
                && area[MARK..].starts_with(MAGIC[0])
                && area.ends_with(MAGIC[1])
                && word(&stack, start - POINTER)? == rsp + start as u64;
            if !is_frame {
                return None;
            }
            // Without SA_NODEFER, a running handler blocks more than it has found blocked.
            let (at, is_live) = (rsp + start as u64, mask & !saved_mask != 0);
            (self.rsp, self.mask) = match is_live {
                true => (word(&stack, start - SAVED_RSP)?, saved_mask),
                false => (at, mask),
            };
            Some(Frame {
                at,
                area: area.to_vec(),
                is_live,
            })
        })
    }
}

/// Cuts an `area` in the layout `here` to what it has in common with the layout `there`. `None`: data would be lost.
fn cut(
    mut area: Vec<u8>,
    here: &[Component],
    there: &[Component],
    has_keys: impl Fn() -> bool,
) -> Option<Vec<u8>> {
    let in_use = word(&area, HEADER)? & word(&area, COMPONENTS)?;
    let (mut kept, mut end) = (LEGACY, HEADER_END);
    for own in here.iter().filter(|own| in_use >> own.number & 1 == 1) {
        let content = area.get(own.offset..own.offset + own.bytes)?;
        let is_empty = content.iter().all(|byte| *byte == 0);
        if !is_empty && own.number != TILES && there.contains(own) {
            (kept, end) = (kept | 1 << own.number, end.max(own.offset + own.bytes));
        } else if !is_empty && (own.number != PKRU || has_keys()) {
            return None;
        }
    }
    area[HEADER..HEADER + 8].copy_from_slice(&(in_use & kept).to_le_bytes());
    area[COMPONENTS..COMPONENTS + 8].copy_from_slice(&kept.to_le_bytes());
    area[LENGTH..LENGTH + 4].copy_from_slice(&(end as u32).to_le_bytes());
    area.truncate(end);
    area.extend(MAGIC[1]);
    Some(area)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout(parts: &[(u32, usize, usize)]) -> Vec<Component> {
        let component = |&(number, offset, bytes)| Component {
            number,
            offset,
            bytes,
        };
        parts.iter().map(component).collect()
    }

    #[test]
    fn a_frame_keeps_what_both_processors_have_in_one_place() {
        let laptop = layout(&[(2, 576, 256)]);
        let intel = layout(&[(2, 576, 256), (7, 1664, 1024), (9, 2688, 8)]);
        let amd = layout(&[(2, 576, 256), (7, 1408, 1024), (9, 2432, 8)]);
        let kept = |in_use: u64, there: &[Component], has_keys| {
            let mut area = vec![0xff; 2820];
            area[HEADER..HEADER + 8].copy_from_slice(&in_use.to_le_bytes());
            let new = cut(area, &intel, there, || has_keys)?;
            assert!(new.ends_with(MAGIC[1]));
            Some((word(&new, HEADER)?, word(&new, LENGTH)? as u32))
        };
        assert_eq!(kept(0x207, &laptop, false), Some((7, 832)));
        assert_eq!(kept(0x203, &amd, false), Some((3, 576)));
        assert_eq!(kept(0x287, &intel, true), Some((0x287, 2696)));
        assert_eq!(kept(0x207, &amd, true), None);
        assert_eq!(kept(0x87, &amd, false), None);
    }
}
