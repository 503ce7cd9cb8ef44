//! Numbers of a lane's requests. They rise, so that no request is executed twice, and none is
//! interrupted in place of an earlier one.

use protocol::Kind;

/// The requests of one lane.
#[derive(Default)]
pub(crate) struct Requests {
    /// Number of the last request.
    last: u64,
    /// Kind of that request, while more frames of it may arrive.
    unfinished: Option<Kind>,
}

/// Relation of a frame to requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Belongs {
    /// The frame begins a request: an unfinished one is dropped.
    New,
    /// The frame continues the last request.
    Last,
    /// The frame is no request, and has no answer.
    Aside,
}

impl Requests {
    /// Checks a frame of this kind and number.
    ///
    /// # Errors
    /// It is a request that may have been executed already: the lane is to be closed.
    pub(crate) fn classify(&mut self, kind: Kind, request: u64) -> Result<Belongs, &'static str> {
        if matches!(
            kind,
            Kind::Bind | Kind::After | Kind::Ask | Kind::Objects | Kind::Waited
        ) {
            return Ok(Belongs::Aside);
        }
        let goes_on = match self.unfinished {
            Some(Kind::Part) => matches!(kind, Kind::Part | Kind::Call | Kind::Exec),
            Some(Kind::Return) => kind == Kind::Return,
            _ => false,
        };
        let belongs = match request {
            number if number > self.last => Belongs::New,
            number if number == self.last && goes_on => Belongs::Last,
            _ => return Err("a request with a number that is not new"),
        };
        self.last = request;
        self.unfinished = matches!(kind, Kind::Part | Kind::Return).then_some(kind);
        Ok(belongs)
    }

    /// Ends the last request: its last frame has arrived.
    pub(crate) fn finish(&mut self) {
        self.unfinished = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Classifies a sequence of frames; `None`: refused.
    fn classify(frames: &[(Kind, u64)]) -> Vec<Option<Belongs>> {
        let mut requests = Requests::default();
        let classify = |&(kind, request)| requests.classify(kind, request).ok();
        frames.iter().map(classify).collect()
    }

    #[test]
    fn numbers_rise() {
        use Belongs::New;
        use Kind::{Call, Exec, Fork};
        let gaps = [(Call, 1), (Fork, 2), (Exec, 9), (Call, u64::MAX)];
        assert_eq!(classify(&gaps), [Some(New); 4]);
        assert_eq!(classify(&[(Call, 0)]), [None]);
        assert_eq!(classify(&[(Call, 2), (Call, 2)]), [Some(New), None]);
        assert_eq!(classify(&[(Call, 2), (Fork, 1)]), [Some(New), None]);
        // A refused one changes nothing.
        let after = [(Call, 2), (Call, 1), (Call, 3)];
        assert_eq!(classify(&after), [Some(New), None, Some(New)]);
    }

    #[test]
    fn words_have_no_numbers() {
        use Belongs::{Aside, New};
        use Kind::{After, Ask, Bind, Call};
        let frames = [(Call, 5), (Bind, 0), (After, 9), (Ask, 0), (Call, 6)];
        let aside = Some(Aside);
        assert_eq!(
            classify(&frames),
            [Some(New), aside, aside, aside, Some(New)]
        );
    }

    #[test]
    fn a_request_in_parts_has_one_number() {
        use Belongs::{Last, New};
        use Kind::{Call, Exec, Fork, Part, Return};
        let (new, last) = (Some(New), Some(Last));
        let whole = [(Part, 1), (Part, 1), (Exec, 1), (Exec, 1), (Part, 1)];
        assert_eq!(classify(&whole), [new, last, last, None, None]);
        assert_eq!(classify(&[(Part, 1), (Fork, 1)]), [new, None]);
        assert_eq!(classify(&[(Return, 1), (Return, 1)]), [new, last]);
        assert_eq!(classify(&[(Return, 1), (Part, 1)]), [new, None]);
        // Given up by the host.
        assert_eq!(
            classify(&[(Return, 1), (Call, 2), (Return, 2)]),
            [new, new, None]
        );
        assert_eq!(
            classify(&[(Part, 1), (Call, 2), (Call, 1)]),
            [new, new, None]
        );
    }

    #[test]
    fn a_finished_request_does_not_go_on() {
        let mut requests = Requests::default();
        assert_eq!(requests.classify(Kind::Return, 1), Ok(Belongs::New));
        assert_eq!(requests.classify(Kind::Return, 1), Ok(Belongs::Last));
        requests.finish();
        assert!(requests.classify(Kind::Return, 1).is_err());
        assert_eq!(requests.classify(Kind::Return, 2), Ok(Belongs::New));
    }
}
