//! Size limits of protocol messages.

/// The maximum size of a request in bytes. It fits a user event with its payload and name, or a list of
/// addresses.
pub const REQUEST_BYTES_MAX: usize = 65 * 1024;

/// The maximum size of a reply in bytes, which is that of one network frame. Longer lists are paginated.
pub const REPLY_BYTES_MAX: usize = 1024 * 1024;

/// The size in bytes at which no more items are added to a page of a list. It is only half the size limit of
/// a reply, because the last item may take the page beyond it.
pub(crate) const PAGE_BYTES_MAX: usize = REPLY_BYTES_MAX / 2;
