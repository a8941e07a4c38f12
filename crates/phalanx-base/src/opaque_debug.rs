//! `Debug` for types whose fields are of no use to a reader, or must stay out of logs.

/// Implements `Debug` with the type's name, and the results of any methods that follow it.
#[doc(hidden)]
#[macro_export]
macro_rules! opaque_debug {
    ($name:ident $(<$($lifetime:lifetime $(,)?)? $($parameter:ident $(: $bound:ident)?),*>)? $(, $getter:ident)*) => {
        impl $(<$($lifetime,)? $($parameter $(: $bound)?),*>)? ::core::fmt::Debug
            for $name $(<$($lifetime,)? $($parameter),*>)?
        {
            fn fmt(&self, f: &mut ::core::fmt::Formatter<'_>) -> ::core::fmt::Result {
                f.debug_struct(stringify!($name))
                    $(.field(stringify!($getter), &self.$getter()))*
                    .finish_non_exhaustive()
            }
        }
    };
}
